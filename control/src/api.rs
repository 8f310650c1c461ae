//! Serves the Docker Engine API on this node's socket. Decides how long open requests may take at shutdown, which
//! headers every answer has (`Api-Version`, `Server`), and that a change of the swarm goes on when its client
//! disconnects. What a request does is in the file of its object, such as `api/services.rs`.
//!
//! In reading order: [`route`] says who answers a request; one file per kind of object answers it; `pass` hands
//! the rest on; `core` holds everything that is pure, `io` the Engine's socket.

mod answer;
mod containers;
mod core;
mod cron;
mod dns;
mod events;
mod explain;
mod flows;
mod forward;
mod gateway;
mod ingress;
mod io;
mod join_tokens;
mod logs;
mod measures;
mod metrics;
mod networks;
mod nodes;
mod pass;
mod payloads;
mod recovery;
mod route;
mod services;
mod swarm;
mod system;
mod tasks;
#[cfg(test)]
mod tests;
mod ui;
mod upgrade;
mod visits;
mod volumes;
mod watch;

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hyper::header::{HeaderValue, SERVER};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, body::Incoming};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::daemon::NodeDaemon;
use answer::{Answer, Body, error_answer};
use events::EventLog;
use io::engine::Engine;
use io::linger::{Lingering, Refused};
use measures::Measures;
use visits::{Caller, Execs};
use watch::Watch;

pub use self::core::shape::service::{ServiceStatus, service_status};
pub use logs::container_log;
pub use measures::measured_by;
pub use route::is_about_the_swarm;
pub use visits::Visit;

/// How long open requests may take to end at shutdown. Streams that follow something never end by themselves.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);
/// Pause after a failed accept (no file descriptors left, most likely).
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// What every request handler sees.
pub(crate) struct Api {
    daemon: Arc<dyn NodeDaemon>,
    engine: Engine,
    events: EventLog,
    execs: Execs,
    measures: Measures,
    watch: Watch,
    shutdown: CancellationToken,
}

/// Serves the API on `listener` until `shutdown`; requests that are open then get a second to end.
/// `relay`: the socket where only `skep relay` connects, which tells whose connection it passes on. `engine_socket` is the Docker
/// Engine's Unix socket: it need not answer, now or later. `visits` are connections from managers whose clients name a container of
/// this node.
pub async fn serve(
    listener: UnixListener,
    relay: UnixListener,
    daemon: Arc<dyn NodeDaemon>,
    engine_socket: PathBuf,
    mut visits: mpsc::Receiver<Visit>,
    shutdown: CancellationToken,
) {
    let api = Arc::new(Api {
        daemon,
        engine: Engine::new(engine_socket),
        events: EventLog::new(),
        execs: Execs::default(),
        measures: Measures::default(),
        watch: Watch::default(),
        shutdown: shutdown.clone(),
    });
    let tasks = TaskTracker::new();
    tasks.spawn(events::watch(Arc::clone(&api)));
    loop {
        let (accepted, is_relayed) = tokio::select! {
            () = shutdown.cancelled() => break,
            Some(Visit { line, order }) = visits.recv() => {
                tasks.spawn(serve_connection(Arc::clone(&api), line, Caller::Manager(Arc::new(order))));
                continue;
            }
            accepted = listener.accept() => (accepted, false),
            accepted = relay.accept() => (accepted, true),
        };
        match accepted {
            Ok((stream, _)) if is_relayed => {
                tasks.spawn(serve_relayed(Arc::clone(&api), stream));
            }
            Ok((stream, _)) => {
                let caller = Caller::Client(stream.peer_cred().ok());
                tasks.spawn(serve_connection(Arc::clone(&api), stream, caller));
            }
            Err(error) => {
                tracing::warn!(%error, "accepting a connection on the API socket");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    tasks.close();
    if tokio::time::timeout(SHUTDOWN_GRACE, tasks.wait()).await.is_err() {
        tracing::debug!("API requests were cut off at shutdown");
    }
}

async fn serve_relayed(api: Arc<Api>, mut stream: UnixStream) {
    match tokio::time::timeout(SHUTDOWN_GRACE, stream.read_u32()).await {
        Ok(Ok(uid)) => serve_connection(api, stream, Caller::Relayed(uid)).await,
        Ok(Err(error)) => tracing::debug!(%error, "the relay did not say whose connection it has"),
        Err(_) => tracing::debug!("the relay did not say in time whose connection it has"),
    }
}

async fn serve_connection<S>(api: Arc<Api>, stream: S, caller: Caller)
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let shutdown = api.shutdown.clone();
    let refused = Refused::default();
    let stream = Lingering::new(stream, Arc::clone(&refused));
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(caller.clone());
        let (api, refused) = (Arc::clone(&api), Arc::clone(&refused));
        async move {
            let response = handle(api, request).await;
            let is_refusal = response.status().is_client_error() || response.status().is_server_error();
            refused.store(is_refusal, Ordering::Relaxed);
            Ok::<_, Infallible>(response)
        }
    });
    let connection = http1::Builder::new()
        // As with Docker, an idle connection stays: clients keep theirs for the next request.
        .header_read_timeout(None)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    let mut connection = std::pin::pin!(connection);
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = shutdown.cancelled() => {
            connection.as_mut().graceful_shutdown();
            match tokio::time::timeout(SHUTDOWN_GRACE, connection).await {
                Ok(ended) => ended,
                Err(_) => return,
            }
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection to the API ended");
    }
}

/// A change of the swarm runs to its end also when its client goes away: what is done by half helps nobody.
async fn answer(api: Arc<Api>, request: Request<Incoming>) -> Answer {
    let is_change = route::is_change(request.method(), request.uri().path());
    let work = async move { route::answer(&api, request).await };
    if !is_change {
        return work.await;
    }
    let done = tokio::spawn(work).await;
    done.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
}

async fn handle(api: Arc<Api>, request: Request<Incoming>) -> Response<Body> {
    let (method, target) = (request.method().clone(), request.uri().clone());
    let mut response = match answer(Arc::clone(&api), request).await {
        Ok(response) => response,
        Err(error) => {
            tracing::debug!(%method, %target, status = error.status, error = error.message, "refused");
            error_answer(&error)
        }
    };
    let version = system::advertised_now(&api).to_string();
    let headers = response.headers_mut();
    if let Ok(version) = HeaderValue::from_str(&version) {
        headers.insert("Api-Version", version);
    }
    headers.insert("Docker-Experimental", HeaderValue::from_static("false"));
    headers.insert("Ostype", HeaderValue::from_static("linux"));
    headers.entry(SERVER).or_insert(HeaderValue::from_static(concat!(
        "Skep/",
        env!("CARGO_PKG_VERSION"),
        " (linux)"
    )));
    response
}
