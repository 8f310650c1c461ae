//! The connection to the node's agent. The agent sends routes, tasks and certificates, and receives the
//! gateway's counters.
//!
//! Whenever something changes, the agent sends a four-byte length (big-endian) and then a [`Feed`] as JSON.
//! The gateway applies the feed and confirms it with a [`GatewayMessage`]. Between feeds, the gateway sends
//! its counters in further messages. While the agent is down, the gateway keeps the last feed.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use skep_common::backoff::Backoff;
use skep_common::{chain, json_lines};
use skep_routing::feed::{Feed, GatewayMessage, RouterCounts};
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tracing::{info, warn};

use super::worker_state::{Gateway, State};

/// The maximum size of a feed, in bytes. A larger length indicates a bug in the agent.
const MAX_FEED_SIZE: u32 = 256 << 20;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// The time between two reports of the counters.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the agent's socket {path} cannot be reached")]
    Connect { path: PathBuf, source: io::Error },
    #[error("the connection to the agent ended")]
    Disconnected(#[source] io::Error),
    #[error("the agent announced {0} bytes, which cannot be right")]
    Length(u32),
    #[error("what the agent sent cannot be read")]
    Decode(#[from] serde_json::Error),
}

/// A request to report the gateway's counters immediately. The requester is notified through this channel
/// once the report has been sent to the agent.
pub type FlushRequest = oneshot::Sender<()>;

/// The counters that have not been reported to the agent yet, and the requests to flush them.
struct ReportQueue {
    unreported: Vec<RouterCounts>,
    flush_requests: mpsc::Receiver<FlushRequest>,
    pending_flush: Option<FlushRequest>,
}

/// Applies the agent's feeds forever, and reconnects after errors. `is_ready` becomes true with the first
/// feed.
pub async fn follow(
    path: PathBuf,
    gateway: Arc<Gateway>,
    is_ready: watch::Sender<bool>,
    flush_requests: mpsc::Receiver<FlushRequest>,
) {
    let mut counters = ReportQueue {
        unreported: Vec::new(),
        flush_requests,
        pending_flush: None,
    };
    let mut backoff = BACKOFF;
    loop {
        let start = gateway.state.load_full();
        let Err(error) = run_session(&path, &gateway, &is_ready, &mut counters).await;
        if !Arc::ptr_eq(&start, &gateway.state.load()) {
            backoff.reset();
        }
        warn!("{}", chain(&error));
        // The backoff needs no jitter, because each gateway has its own agent.
        tokio::time::sleep(backoff.next_without_jitter()).await;
    }
}

async fn run_session(
    path: &Path,
    gateway: &Gateway,
    is_ready: &watch::Sender<bool>,
    counters: &mut ReportQueue,
) -> Result<!, Error> {
    let connected = UnixStream::connect(path).await;
    let stream = connected.map_err(|source| Error::Connect {
        path: path.to_owned(),
        source,
    })?;
    info!("connected to the agent");
    let (reader, writer) = stream.into_split();
    let writer = Mutex::new(writer);
    tokio::select! {
        ended = receive(reader, &writer, gateway, is_ready) => ended,
        ended = report(&writer, gateway, counters) => ended,
    }
}

async fn receive(
    mut reader: OwnedReadHalf,
    writer: &Mutex<OwnedWriteHalf>,
    gateway: &Gateway,
    is_ready: &watch::Sender<bool>,
) -> Result<!, Error> {
    let mut is_first = true;
    loop {
        let length = reader.read_u32().await.map_err(Error::Disconnected)?;
        if length > MAX_FEED_SIZE {
            return Err(Error::Length(length));
        }
        let mut message = vec![0; length as usize];
        reader
            .read_exact(&mut message)
            .await
            .map_err(Error::Disconnected)?;
        let feed: Feed = serde_json::from_slice(&message)?;
        drop(message);
        gateway.update_bans(&feed.bans, std::mem::take(&mut is_first));
        let previous = gateway.state.load_full();
        let (state, problems) = State::new(&feed, &previous);
        gateway.state.store(Arc::new(state));
        is_ready.send_replace(true);
        for problem in &problems {
            warn!("{problem}");
        }
        let confirmation = GatewayMessage {
            applied: true,
            problems,
            ..GatewayMessage::default()
        };
        send_message(writer, &confirmation).await?;
    }
}

/// Sends the request counters and the unreachable services to the agent periodically. Each HTTP request is
/// counted in one report, even if the connection to the agent breaks.
async fn report(
    writer: &Mutex<OwnedWriteHalf>,
    gateway: &Gateway,
    counters: &mut ReportQueue,
) -> Result<!, Error> {
    let mut had_unreachable = false;
    loop {
        // The services are repeated, because the agent forgets them when any process disconnects.
        let unreachable = gateway.reachability.unreachable();
        let has_unreachable = !unreachable.is_empty();
        if std::mem::replace(&mut had_unreachable, has_unreachable) || has_unreachable {
            let message = GatewayMessage {
                unreachable: Some(unreachable),
                ..GatewayMessage::default()
            };
            send_message(writer, &message).await?;
        }
        counters
            .unreported
            .extend(gateway.state.load().table.meters.take());
        if !counters.unreported.is_empty() {
            let counted = counters.unreported.clone();
            let message = GatewayMessage {
                counted,
                ..GatewayMessage::default()
            };
            send_message(writer, &message).await?;
            counters.unreported.clear();
        }
        if let Some(flush) = counters.pending_flush.take() {
            // The requester may have stopped waiting.
            flush.send(()).ok();
        }
        tokio::select! {
            () = tokio::time::sleep(REPORT_INTERVAL) => {}
            Some(flush) = counters.flush_requests.recv() => counters.pending_flush = Some(flush),
        }
    }
}

async fn send_message(writer: &Mutex<OwnedWriteHalf>, message: &GatewayMessage) -> Result<(), Error> {
    json_lines::write(&mut *writer.lock().await, message)
        .await
        .map_err(Error::Disconnected)
}
