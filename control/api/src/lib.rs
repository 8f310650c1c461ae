//! Serves the Docker Engine API and Skep's own endpoints (`/skep/...`) on a Unix socket. Requests about the
//! swarm become Raft proposals or reads of the state. All other requests are proxied to the node's Docker
//! Engine.
//!
//! `route.rs` maps each path to its handler, and each kind of object has a file of handlers, such as
//! `services.rs`. `core/` has the pure parts: JSON shapes, filters and API versions. The node implements
//! [`NodeDaemon`] for init, join and leave.
//!
//! This file accepts connections and sets their timeouts.
//!
//! # Invariants
//!
//! - An image without a registry reaches a second node and the service's nodes before the service changes.
//!   Nodes verify it by digest (`control/api/src/local_images.rs`).

mod cleanup;
mod containers;
mod context;
mod core;
mod cron;
mod daemon;
mod dashboard_stream;
mod dashboard_switch;
mod deny_list;
mod direct_paths;
mod dns_zones;
mod events;
mod explain;
mod flow_history;
mod flows;
mod gateway;
mod ingress;
mod io;
mod join_tokens;
mod label_checks;
mod local_images;
mod logs;
mod metrics_switch;
mod networks;
mod nodes;
mod object_import;
mod overlay_lookup;
mod policy;
mod port_forward;
mod proxy;
mod remote_containers;
mod resource_usage;
mod response;
mod route;
mod secret_contents;
mod secrets_configs;
mod services;
mod silences;
mod stack_preflight;
mod swarm;
mod swarm_backup;
mod system;
mod tasks;
#[cfg(test)]
mod tests;
mod upgrade;
mod volumes;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::{HeaderValue, SERVER};
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use skep_common::{chain, next_connection};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::Instrument;

use context::Api;
use dashboard_stream::shared_state::Watch;
use events::history::EventLog;
use io::client_stream::{ClientStream, RefusedFlag};
use io::engine::{Engine, MAX_HTTP2_HEADER_SIZE};
use remote_containers::{Caller, Execs};
use resource_usage::cache::UsageCache;
use response::{ApiResult, Body, BoxError, api_error, error_response};

pub use self::core::dashboard_events::{Route, RouteState};
pub use daemon::{
    Addresses, ApiError, GrantedAttachment, HostPort, InitRequest, JoinRequest, Member, Membership,
    NodeDaemon, page_not_found,
};
pub use io::image_store::ImageStore;
pub use logs::container_log;
pub use proxy::copy_both_ways;
pub use remote_containers::InboundTunnel;
pub use route::is_swarm_path;

/// How long open requests may take to finish at shutdown. Streams in follow mode never end by themselves.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);
/// The error for a request that is still open after [`SHUTDOWN_GRACE`].
const SHUTDOWN_MESSAGE: &str = "Skep was stopped or restarted on this node before the request was finished";

/// Serves the API on `listener` until `shutdown`. Open requests then get one second to finish before they
/// fail.
///
/// The listener `relay` is only for `skep relay`, which starts each connection by sending its client's uid.
/// `engine_socket` is the Docker Engine's Unix socket, which may be unavailable at any time. `tunnels` yields
/// the reverse tunnels through which managers forward requests for containers on this node.
pub async fn serve(
    listener: UnixListener,
    relay: UnixListener,
    daemon: Arc<dyn NodeDaemon>,
    engine_socket: PathBuf,
    mut tunnels: mpsc::Receiver<InboundTunnel>,
    shutdown: CancellationToken,
) {
    let api = Arc::new(Api {
        daemon,
        engine: Engine::new(engine_socket),
        events: EventLog::new(),
        execs: Execs::default(),
        usage_cache: UsageCache::default(),
        watch: Watch::default(),
        shutdown: shutdown.clone(),
    });
    let tasks = TaskTracker::new();
    tasks.spawn(events::watch(Arc::clone(&api)));
    let spawn_connection = |stream: UnixStream, is_relayed: bool| {
        if is_relayed {
            tasks.spawn(serve_relayed(Arc::clone(&api), stream));
        } else {
            let caller = Caller::Client(stream.peer_cred().ok());
            tasks.spawn(serve_connection(Arc::clone(&api), stream, caller));
        }
    };
    loop {
        tokio::select! {
            () = shutdown.cancelled() => break,
            Some(InboundTunnel { stream: tunnel_stream, request: tunnel_request }) = tunnels.recv() => {
                tasks.spawn(serve_connection(Arc::clone(&api), tunnel_stream, Caller::Manager(Arc::new(tunnel_request))));
            }
            stream = next_connection(&listener) => spawn_connection(stream, false),
            stream = next_connection(&relay) => spawn_connection(stream, true),
        }
    }
    // Refuse new clients from now on. `skep relay` holds their requests until the agent is back.
    for (listener, is_relayed) in [(listener, false), (relay, true)] {
        match io::backlog::close(listener) {
            Ok(waiting) => waiting
                .into_iter()
                .for_each(|stream| spawn_connection(stream, is_relayed)),
            Err(error) => tracing::warn!(error = %chain(&error), "closing the API socket"),
        }
    }
    tasks.close();
    if timeout(2 * SHUTDOWN_GRACE, tasks.wait()).await.is_err() {
        tracing::debug!("API requests were cut off at shutdown");
    }
}

async fn serve_relayed(api: Arc<Api>, mut stream: UnixStream) {
    match stream.read_u32().await {
        Ok(uid) => serve_connection(api, stream, Caller::Relayed(uid)).await,
        Err(error) => {
            tracing::debug!(error = %chain(&error), "the relay did not send the client's uid")
        }
    }
}

/// The progress of a connection's latest request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestStage {
    /// The first request has not been read yet.
    New,
    Processing,
    /// The response head is ready. The body may still be streaming.
    Responded,
}

async fn serve_connection<S>(api: Arc<Api>, stream: S, caller: Caller)
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let shutdown = api.shutdown.clone();
    let refused = RefusedFlag::default();
    let stream = ClientStream::new(stream, Arc::clone(&refused));
    let (stages, mut stage) = tokio::sync::watch::channel(RequestStage::New);
    let cut_off = CancellationToken::new();
    let service = service_fn(|mut request: Request<Incoming>| {
        request.extensions_mut().insert(caller.clone());
        stages.send_replace(RequestStage::Processing);
        let api = Arc::clone(&api);
        let refused = Arc::clone(&refused);
        let stages = stages.clone();
        let cut_off = cut_off.clone();
        async move {
            let response = cut_off.run_until_cancelled(handle(api, request)).await;
            let response = response.unwrap_or_else(|| {
                error_response(&api_error(StatusCode::SERVICE_UNAVAILABLE, SHUTDOWN_MESSAGE))
            });
            stages.send_replace(RequestStage::Responded);
            let is_refusal = response.status().is_client_error() || response.status().is_server_error();
            refused.store(is_refusal, Ordering::Relaxed);
            Ok::<_, !>(response)
        }
    });
    // Like the socket of Docker 29.2 and later, this one serves both HTTP/1 and HTTP/2.
    let mut builder = auto::Builder::new(TokioExecutor::new());
    // As in Docker, idle connections stay open: clients reuse them for the next request.
    builder.http1().header_read_timeout(None);
    builder.http2().max_header_list_size(MAX_HTTP2_HEADER_SIZE);
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
    let mut connection = std::pin::pin!(connection);
    let stopping = async {
        shutdown.cancelled().await;
        let deadline = Instant::now() + SHUTDOWN_GRACE;
        // If the connection has carried no request yet, wait for its first request before shutting it down.
        // hyper would otherwise close the connection without a response, although the request is on its way.
        drop(timeout_at(deadline, stage.wait_for(|stage| *stage != RequestStage::New)).await);
        deadline
    };
    let deadline = tokio::select! {
        ended = connection.as_mut() => return log_connection_end(ended),
        deadline = stopping => deadline,
    };
    connection.as_mut().graceful_shutdown();
    let mut ended = timeout_at(deadline, connection.as_mut()).await;
    if ended.is_err() && *stage.borrow() == RequestStage::Processing {
        cut_off.cancel();
        ended = timeout(SHUTDOWN_GRACE, connection).await;
    }
    if let Ok(ended) = ended {
        log_connection_end(ended);
    }
}

fn log_connection_end(ended: Result<(), BoxError>) {
    if let Err(error) = ended {
        tracing::debug!(error = %chain(&*error), "a connection to the API ended");
    }
}

/// Routes a request. A change to the swarm runs to completion even if the client disconnects, so that it is
/// never left half done.
async fn dispatch(api: Arc<Api>, request: Request<Incoming>) -> ApiResult {
    let is_change = route::is_mutation(request.method(), request.uri().path());
    // The span has no query, because that can hold secrets, such as the arguments of a build.
    let span = tracing::info_span!("request", method = %request.method(), path = request.uri().path());
    let work = async move { route::route_request(&api, request).await }.instrument(span);
    if !is_change {
        return work.await;
    }
    let done = tokio::spawn(work).await;
    done.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
}

async fn handle(api: Arc<Api>, request: Request<Incoming>) -> Response<Body> {
    let method = request.method().clone();
    let target = request.uri().clone();
    let mut response = match dispatch(Arc::clone(&api), request).await {
        Ok(response) => response,
        Err(error) => {
            tracing::debug!(%method, %target, status = error.status, error = error.message, "refused");
            error_response(&error)
        }
    };
    let version = system::advertised_version(&api).to_string();
    let headers = response.headers_mut();
    if let Ok(version) = HeaderValue::from_str(&version) {
        headers.insert("Api-Version", version);
    }
    headers
        .entry("docker-experimental")
        .or_insert(HeaderValue::from_static("false"));
    headers.insert("Ostype", HeaderValue::from_static("linux"));
    if let Ok(server) = HeaderValue::from_str(&format!("Skep/{} (linux)", skep_common::version::get())) {
        headers.entry(SERVER).or_insert(server);
    }
    response
}
