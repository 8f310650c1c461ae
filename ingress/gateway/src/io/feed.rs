//! The connection to the node's agent. The agent sends routes, tasks and certificates, and receives the gateway's counters.
//!
//! Whenever something changes, the agent sends a four-byte length (big-endian) and then a [`Feed`] as JSON. The gateway applies the
//! feed and confirms it with a [`Word`] message. Between feeds, the gateway sends its counters in further `Word` messages. While the
//! agent is down, the gateway keeps the last feed.

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use skep_common::{chain, json_lines};
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tracing::{info, warn};

use super::state::{Gateway, State};
use crate::feed::{Counted, Feed, Word};

/// The maximum size of a feed, in bytes. A larger length indicates a bug in the agent.
const LARGEST: u32 = 256 << 20;
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
/// The time between two reports of the counters.
const REPORT: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the agent's socket {path} cannot be reached")]
    Connect { path: PathBuf, source: io::Error },
    #[error("the connection to the agent ended")]
    Ended(#[source] io::Error),
    #[error("the agent announced {0} bytes, which cannot be right")]
    Length(u32),
    #[error("what the agent sent cannot be read")]
    Content(#[from] serde_json::Error),
}

/// A request to report the counters immediately. The channel fires once the report has been sent to the agent.
pub type Ask = oneshot::Sender<()>;

/// The counters that have not been reported to the agent yet, and the requests to flush them.
struct Counters {
    left: Vec<Counted>,
    asks: mpsc::Receiver<Ask>,
    asked: Option<Ask>,
}

/// Applies the agent's feeds forever, and reconnects after errors. `is_ready` becomes true with the first feed.
pub async fn follow(
    path: PathBuf,
    gateway: Arc<Gateway>,
    is_ready: watch::Sender<bool>,
    asks: mpsc::Receiver<Ask>,
) {
    let mut counters = Counters {
        left: Vec::new(),
        asks,
        asked: None,
    };
    let mut pause = FIRST_PAUSE;
    loop {
        let start = gateway.state.load_full();
        let Err(error) = speak(&path, &gateway, &is_ready, &mut counters).await;
        if !Arc::ptr_eq(&start, &gateway.state.load()) {
            pause = FIRST_PAUSE;
        }
        warn!("{}", chain(&error));
        // The backoff needs no jitter, because each gateway has its own agent.
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(LONGEST_PAUSE);
    }
}

async fn speak(
    path: &Path,
    gateway: &Gateway,
    is_ready: &watch::Sender<bool>,
    counters: &mut Counters,
) -> Result<Infallible, Error> {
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
) -> Result<Infallible, Error> {
    loop {
        let length = reader.read_u32().await.map_err(Error::Ended)?;
        if length > LARGEST {
            return Err(Error::Length(length));
        }
        let mut message = vec![0; length as usize];
        reader.read_exact(&mut message).await.map_err(Error::Ended)?;
        let feed: Feed = serde_json::from_slice(&message)?;
        drop(message);
        let former = gateway.state.load_full();
        let (state, problems) = State::new(&feed, &former);
        gateway.state.store(Arc::new(state));
        is_ready.send_replace(true);
        for problem in &problems {
            warn!("{problem}");
        }
        let word = Word {
            applied: true,
            problems,
            ..Word::default()
        };
        say(writer, &word).await?;
    }
}

/// Reports the counters. Each request is reported once, even if the connection breaks.
async fn report(
    writer: &Mutex<OwnedWriteHalf>,
    gateway: &Gateway,
    counters: &mut Counters,
) -> Result<Infallible, Error> {
    loop {
        counters.left.extend(gateway.state.load().table.meters.take());
        if !counters.left.is_empty() {
            let counted = counters.left.clone();
            let word = Word {
                counted,
                ..Word::default()
            };
            say(writer, &word).await?;
            counters.left.clear();
        }
        if let Some(asked) = counters.asked.take() {
            // The requester may have stopped waiting.
            asked.send(()).ok();
        }
        tokio::select! {
            () = tokio::time::sleep(REPORT) => {}
            Some(asked) = counters.asks.recv() => counters.asked = Some(asked),
        }
    }
}

async fn say(writer: &Mutex<OwnedWriteHalf>, word: &Word) -> Result<(), Error> {
    json_lines::write(&mut *writer.lock().await, word)
        .await
        .map_err(Error::Ended)
}
