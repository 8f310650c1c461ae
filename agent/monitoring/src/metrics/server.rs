//! The HTTP server for Prometheus. Sets the connection limit and the idle timeout, and rejects clients that lack permission.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use skep_common::accept;
use skep_common::limiter::{Limits, Place, Places};
use skep_host::causes::chain;
use skep_model::MetricsItem;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::core::readers::{may_read, refusal};
use super::facts::Source;

#[cfg(test)]
mod tests;

/// Applies separately to allowed and to denied clients. All containers of another node share that node's address.
const CONNECTIONS: Limits = Limits {
    in_all: 64,
    of_one: 16,
    grace: Duration::ZERO,
};
/// Timeouts for a client's first request, and for each further one.
const FIRST: Duration = Duration::from_secs(5);
const IDLE: Duration = Duration::from_secs(150);
/// Timeout for a denied client's request.
const REFUSAL: Duration = Duration::from_secs(1);
/// Max size of a request's headers, in bytes.
const HEAD: usize = 16 << 10;

type Answer = Response<Full<Bytes>>;

/// Serves until the future is dropped.
pub async fn serve(listener: TcpListener, source: &Arc<Source>, settings: &MetricsItem) -> Infallible {
    let is_reader = |client| {
        let client = source.driver.resolve_alias(client);
        may_read(client, settings, &source.context.desired.borrow().items)
    };
    let (source, settings) = (Arc::clone(source), Arc::new(settings.clone()));
    let respond = move |request, client| {
        let (source, settings) = (Arc::clone(&source), Arc::clone(&settings));
        async move { answer(&request, client, &source, &settings).await }
    };
    share(listener, is_reader, respond).await
}

/// Accepts connections, and gives each client a fair share of them.
async fn share<F: Future<Output = Answer> + Send>(
    listener: TcpListener,
    is_reader: impl Fn(IpAddr) -> bool,
    respond: impl Fn(Request<Incoming>, IpAddr) -> F + Clone + Send + Sync + 'static,
) -> Infallible {
    let (readers, strangers) = (Places::new(CONNECTIONS), Places::new(CONNECTIONS));
    let connection = |stream, client| {
        let is_reader = is_reader(client);
        let place = if is_reader { &readers } else { &strangers }.take(client);
        let respond = respond.clone();
        async move {
            if is_reader {
                let talking = talk(stream, &place, |request| respond(request, client));
                place.hold(talking).await;
            } else {
                place
                    .hold(timeout(REFUSAL, refuse(stream, refusal(client))))
                    .await;
            }
        }
    };
    accept(&listener, &mut JoinSet::new(), connection).await
}

async fn talk<F: Future<Output = Answer>>(
    stream: TcpStream,
    place: &Place,
    respond: impl Fn(Request<Incoming>) -> F,
) {
    let asked = Notify::new();
    let service = service_fn(|request| {
        asked.notify_one();
        place.renew();
        respond(request).map(Ok::<_, Infallible>)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE)
        .max_buf_size(HEAD)
        .serve_connection(TokioIo::new(stream), service);
    tokio::select! {
        Err(_) = timeout(FIRST, asked.notified()) => tracing::debug!("a client of the metrics asked nothing"),
        ended = connection => if let Err(error) = ended {
            tracing::debug!(error = %chain(&error), "a client of the metrics left");
        },
    }
}

async fn answer(
    request: &Request<Incoming>,
    client: IpAddr,
    source: &Source,
    settings: &MetricsItem,
) -> Answer {
    let found = match *request.method() {
        Method::GET | Method::HEAD => source.page(request.uri().path(), client, settings).await,
        _ => Err("metrics can only be read\n".to_string()),
    };
    let (status, kind, text) = match found {
        Ok((kind, text)) => (StatusCode::OK, kind, text),
        Err(reason) => (StatusCode::NOT_FOUND, "text/plain; charset=utf-8", reason),
    };
    let mut response = Response::new(Full::new(Bytes::from(text)));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

/// Reads the request first, because some clients ignore a response that arrives before they have sent it.
async fn refuse(mut stream: TcpStream, reason: String) -> std::io::Result<()> {
    if stream.read(&mut [0; 2048]).await? == 0 {
        return Ok(());
    }
    let length = reason.len();
    let answer = format!(
        "HTTP/1.1 403 Forbidden\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{reason}"
    );
    stream.write_all(answer.as_bytes()).await?;
    stream.shutdown().await
}
