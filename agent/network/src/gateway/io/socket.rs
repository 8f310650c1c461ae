//! Serves the socket through which the gateway's processes get their configuration (the *feed*). The whole feed is sent on connect and
//! after each change, as length-prefixed JSON. The gateway acknowledges each applied message with one line, and sends its counters in
//! further lines.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use skep_common::{FileError, json_lines, next_connection, or_empty};
use skep_docker::gateway_files::GatewayFiles;
use skep_failover::io::clock::monotonic;
use skep_gateway::feed::{Feed, Word};
use skep_host::causes::chain;
use tokio::io::AsyncWriteExt;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::{JoinSet, block_in_place};
use tokio::time::{sleep, timeout};

use crate::gateway::core::tally::Tally;

/// Max number of connected gateway processes. During a handover there are two for each container.
const CLIENTS: usize = 16;
/// A process that does not acknowledge a message within this time is considered hung.
const DEADLINE: Duration = Duration::from_secs(10);
/// Changes come in bursts.
const GATHER: Duration = Duration::from_millis(10);
const RETRY: Duration = Duration::from_secs(5);
/// Max length of a line from the gateway, in bytes. The counters of 10,000 routers take a fifth of this.
const LONGEST: usize = 16 << 20;

#[derive(Debug, thiserror::Error)]
enum SocketError {
    #[error(transparent)]
    Files(#[from] FileError),
    #[error("listen on {path}")]
    Listen { path: PathBuf, source: io::Error },
}

/// Serves the socket while this node has a task of the gateway.
pub async fn run(
    files: GatewayFiles,
    mut told: watch::Receiver<Option<Arc<Feed>>>,
    tally: watch::Sender<Tally>,
) {
    loop {
        if told.wait_for(Option::is_some).await.is_err() {
            return;
        }
        if let Err(error) = serve(&files, told.clone(), &tally).await {
            tracing::warn!(error = %chain(&error), "cannot send configuration changes to this node's gateway");
            sleep(RETRY).await;
        }
    }
}

async fn serve(
    files: &GatewayFiles,
    mut told: watch::Receiver<Option<Arc<Feed>>>,
    tally: &watch::Sender<Tally>,
) -> Result<(), SocketError> {
    block_in_place(|| files.prepare())?;
    let path = files.socket();
    let listener = block_in_place(|| listen(&path)).map_err(|source| SocketError::Listen { path, source })?;
    let mut clients = JoinSet::new();
    let news = told.clone();
    loop {
        tokio::select! {
            stream = next_connection(&listener) => {
                if clients.len() < CLIENTS {
                    clients.spawn(tell(stream, news.clone(), tally.clone()));
                } else {
                    tracing::warn!("too many connections to the gateway's configuration socket");
                }
            }
            Some(_) = clients.join_next() => {}
            gone = told.wait_for(Option::is_none) => {
                // The node has no gateway any more, or its network is shutting down.
                drop(gone);
                return Ok(());
            }
        }
    }
}

fn listen(path: &PathBuf) -> io::Result<UnixListener> {
    or_empty(std::fs::remove_file(path))?;
    let listener = UnixListener::bind(path)?;
    // The gateway does not run as root. The parent directory keeps other users out.
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o666))?;
    Ok(listener)
}

/// Sends the configuration to one gateway process, and receives its counters.
async fn tell(stream: UnixStream, mut told: watch::Receiver<Option<Arc<Feed>>>, tally: watch::Sender<Tally>) {
    let (reader, writer) = stream.into_split();
    let mut client = Client {
        reader: json_lines::Reader::with_max_len(reader, LONGEST),
        writer,
        tally,
    };
    loop {
        let Some(feed) = told.borrow_and_update().clone() else {
            return;
        };
        match timeout(DEADLINE, client.send(&feed)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                return tracing::debug!(error = %chain(&error), "a process of the gateway has gone");
            }
            Err(_) => return tracing::warn!("a process of the gateway does not answer"),
        }
        loop {
            tokio::select! {
                changed = told.changed() => match changed {
                    Ok(()) => break,
                    Err(_) => return,
                },
                heard = client.hear() => if heard.is_err() { return },
            }
        }
        sleep(GATHER).await;
    }
}

struct Client {
    reader: json_lines::Reader<OwnedReadHalf>,
    writer: OwnedWriteHalf,
    tally: watch::Sender<Tally>,
}

impl Client {
    /// Sends the configuration, and returns once the gateway has applied it.
    async fn send(&mut self, feed: &Feed) -> io::Result<()> {
        let body = serde_json::to_vec(feed)?;
        let length = u32::try_from(body.len()).map_err(io::Error::other)?;
        self.writer.write_all(&length.to_be_bytes()).await?;
        self.writer.write_all(&body).await?;
        while !self.hear().await?.applied {}
        Ok(())
    }

    /// Receives the next message and records its counters. Cancel safe.
    async fn hear(&mut self) -> io::Result<Word> {
        let mut word: Word = self.reader.read().await?;
        if !word.counted.is_empty() {
            let counted = std::mem::take(&mut word.counted);
            let now = monotonic()?;
            self.tally.send_modify(|tally| tally.add(now, counted));
        }
        Ok(word)
    }
}
