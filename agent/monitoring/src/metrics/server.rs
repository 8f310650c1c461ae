//! The HTTP server for Prometheus. Sets the connection limit and the idle timeout, and rejects clients that
//! lack permission.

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
use skep_common::limiter::{FairLimiter, FairPermit, Limits};
use skep_host::error_format::chain;
use skep_model::MetricsAssignment;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::collect::Collector;
use super::core::access_and_targets::{forbidden_message, may_read};

#[cfg(test)]
mod tests;

/// The connection limits. They apply separately to allowed and to denied clients. All containers on a remote
/// node count as one client, because they share that node's address.
const CONNECTION_LIMITS: Limits = Limits {
    max_total: 64,
    max_per_client: 16,
    grace: Duration::ZERO,
};
/// Timeouts for a client's first request, and for each later request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const IDLE_TIMEOUT: Duration = Duration::from_secs(150);
/// Timeout for a denied client's request.
const DENIED_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Max size of a request's headers, in bytes.
const MAX_HEADER_SIZE: usize = 16 << 10;

type HttpResponse = Response<Full<Bytes>>;

/// Serves until the future is dropped.
pub async fn serve(listener: TcpListener, source: &Arc<Collector>, settings: &MetricsAssignment) -> ! {
    let is_allowed = |client| {
        let client = source.driver.resolve_alias(client);
        may_read(client, settings, &source.context.desired.borrow().assignments)
    };
    let source = Arc::clone(source);
    let settings = Arc::new(settings.clone());
    let respond = move |request, client| {
        let source = Arc::clone(&source);
        let settings = Arc::clone(&settings);
        async move { handle_request(&request, client, &source, &settings).await }
    };
    accept_connections(listener, is_allowed, respond).await
}

/// Accepts connections, and gives each client a fair share of them.
async fn accept_connections<F: Future<Output = HttpResponse> + Send>(
    listener: TcpListener,
    is_allowed: impl Fn(IpAddr) -> bool,
    respond: impl Fn(Request<Incoming>, IpAddr) -> F + Clone + Send + Sync + 'static,
) -> ! {
    let allowed = FairLimiter::new(CONNECTION_LIMITS);
    let denied = FairLimiter::new(CONNECTION_LIMITS);
    let connection = |stream, client| {
        let is_allowed = is_allowed(client);
        let permit = if is_allowed { &allowed } else { &denied }.acquire(client);
        let respond = respond.clone();
        async move {
            if is_allowed {
                let serving = serve_connection(stream, &permit, |request| respond(request, client));
                permit.run_until_evicted(serving).await;
            } else {
                permit
                    .run_until_evicted(timeout(
                        DENIED_REQUEST_TIMEOUT,
                        refuse(stream, forbidden_message(client)),
                    ))
                    .await;
            }
        }
    };
    accept(&listener, &mut JoinSet::new(), connection).await
}

async fn serve_connection<F: Future<Output = HttpResponse>>(
    stream: TcpStream,
    permit: &FairPermit,
    respond: impl Fn(Request<Incoming>) -> F,
) {
    let request_received = Notify::new();
    let service = service_fn(|request| {
        request_received.notify_one();
        permit.renew();
        respond(request).map(Ok::<_, !>)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .max_buf_size(MAX_HEADER_SIZE)
        .serve_connection(TokioIo::new(stream), service);
    tokio::select! {
        Err(_) = timeout(FIRST_REQUEST_TIMEOUT, request_received.notified()) => tracing::debug!("a metrics client sent no request"),
        ended = connection => if let Err(error) = ended {
            tracing::debug!(error = %chain(&error), "a client of the metrics left");
        },
    }
}

async fn handle_request(
    request: &Request<Incoming>,
    client: IpAddr,
    source: &Collector,
    settings: &MetricsAssignment,
) -> HttpResponse {
    let found = match *request.method() {
        Method::GET | Method::HEAD => source.render(request.uri().path(), client, settings).await,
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

/// Responds with 403. Reads the request first, because some clients ignore a response that arrives before
/// they have sent their request.
async fn refuse(mut stream: TcpStream, reason: String) -> std::io::Result<()> {
    if stream.read(&mut [0; 2048]).await? == 0 {
        return Ok(());
    }
    let length = reason.len();
    let response = format!(
        "HTTP/1.1 403 Forbidden\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{reason}"
    );
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await
}
