//! Serves the socket through which the gateway's processes get their configuration (the *feed*). The
//! complete feed is sent on connect and after each change, as length-prefixed JSON. The gateway acknowledges
//! each applied message with one line, and sends its counters in further lines.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use skep_common::watch_channel::publish;
use skep_common::{FileError, default_if_not_found, json_lines, next_connection};
use skep_docker::gateway_files::GatewayFiles;
use skep_failover::io::clock::monotonic;
use skep_host::error_format::chain;
use skep_model::NodeDescription;
use skep_routing::feed::{Feed, GatewayMessage};
use tokio::io::AsyncWriteExt;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::{JoinSet, block_in_place};
use tokio::time::{sleep, timeout};

use crate::gateway::core::config::GatewayInput;
use crate::gateway::core::stats::GatewayStats;

/// Max number of connected gateway processes. A container has two while a new process takes over from the old
/// one.
const MAX_CLIENTS: usize = 16;
/// A process that does not acknowledge a message within this time is considered hung.
const ACK_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before a changed configuration is sent, because changes come in bursts.
const DEBOUNCE_DELAY: Duration = Duration::from_millis(10);
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Max length of a line from the gateway, in bytes. The counters of 10,000 routers take a fifth of this.
const MAX_LINE_LENGTH: usize = 16 << 20;
/// The max length of a service's name, in bytes.
const MAX_NAME_LENGTH: usize = 255;

/// The channels for what the gateway reports.
#[derive(Clone, Default)]
pub struct Outputs {
    pub stats: watch::Sender<GatewayStats>,
    /// See [`NodeDescription::unreachable_services`].
    pub unreachable: watch::Sender<BTreeMap<String, u32>>,
}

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
    mut config: watch::Receiver<Option<Arc<GatewayInput>>>,
    outputs: Outputs,
) {
    // `has_changed` ends the loop when the channel closes. `wait_for` alone would not, because it succeeds on
    // a closed channel if the last value matches.
    while config.wait_for(Option::is_some).await.is_ok() && config.has_changed().is_ok() {
        let served = serve(&files, config.clone(), &outputs).await;
        publish(&outputs.unreachable, BTreeMap::new());
        if let Err(error) = served {
            tracing::warn!(error = %chain(&error), "cannot send configuration changes to this node's gateway");
            sleep(RETRY_DELAY).await;
        }
    }
}

async fn serve(
    files: &GatewayFiles,
    mut config: watch::Receiver<Option<Arc<GatewayInput>>>,
    outputs: &Outputs,
) -> Result<(), SocketError> {
    block_in_place(|| files.prepare())?;
    let path = files.socket();
    let listener = block_in_place(|| listen(&path)).map_err(|source| SocketError::Listen { path, source })?;
    let mut clients = JoinSet::new();
    let updates = config.clone();
    loop {
        tokio::select! {
            stream = next_connection(&listener) => {
                if clients.len() < MAX_CLIENTS {
                    clients.spawn(serve_client(stream, updates.clone(), outputs.clone()));
                } else {
                    tracing::warn!("too many connections to the gateway's configuration socket");
                }
            }
            Some(_) = clients.join_next() => {
                // A process that is still connected repeats its report.
                publish(&outputs.unreachable, BTreeMap::new());
            }
            gone = config.wait_for(Option::is_none) => {
                // The node has no gateway any more, or its network is shutting down.
                drop(gone);
                return Ok(());
            }
        }
    }
}

fn listen(path: &PathBuf) -> io::Result<UnixListener> {
    default_if_not_found(std::fs::remove_file(path))?;
    let listener = UnixListener::bind(path)?;
    // The socket is world-writable, because the gateway does not run as root. The parent directory denies
    // access to other users.
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o666))?;
    Ok(listener)
}

/// Sends the configuration to one gateway process, and receives its counters.
async fn serve_client(
    stream: UnixStream,
    mut config: watch::Receiver<Option<Arc<GatewayInput>>>,
    outputs: Outputs,
) {
    let (reader, writer) = stream.into_split();
    let mut client = Client {
        reader: json_lines::Reader::with_max_len(reader, MAX_LINE_LENGTH),
        writer,
        outputs,
    };
    let mut previous = Arc::<GatewayInput>::default();
    loop {
        let Some(input) = config.borrow_and_update().clone() else {
            return;
        };
        let feed = input.feed_after(&previous);
        previous = input;
        match timeout(ACK_TIMEOUT, client.send(feed)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                return tracing::debug!(error = %chain(&error), "a process of the gateway has gone");
            }
            Err(_) => return tracing::warn!("a process of the gateway does not respond"),
        }
        loop {
            tokio::select! {
                changed = config.changed() => match changed {
                    Ok(()) => break,
                    Err(_) => return,
                },
                received = client.receive() => if received.is_err() { return },
            }
        }
        sleep(DEBOUNCE_DELAY).await;
    }
}

struct Client {
    reader: json_lines::Reader<OwnedReadHalf>,
    writer: OwnedWriteHalf,
    outputs: Outputs,
}

impl Client {
    /// Sends the configuration, and returns once the gateway has applied it.
    async fn send(&mut self, feed: Feed) -> io::Result<()> {
        let body = serde_json::to_vec(&feed)?;
        let length = u32::try_from(body.len()).map_err(io::Error::other)?;
        self.writer.write_all(&length.to_be_bytes()).await?;
        self.writer.write_all(&body).await?;
        while !self.receive().await?.applied {}
        Ok(())
    }

    /// Receives the next message and records its reports. Cancel safe.
    async fn receive(&mut self) -> io::Result<GatewayMessage> {
        let mut message: GatewayMessage = self.reader.read().await?;
        if !message.counted.is_empty() {
            let counted = std::mem::take(&mut message.counted);
            let now = monotonic()?;
            self.outputs.stats.send_modify(|stats| stats.add(now, counted));
        }
        if let Some(services) = message.unreachable.take() {
            // The gateway is untrusted, and the report ends up in the Raft log.
            let services = services
                .into_iter()
                .filter(|(name, _)| name.len() <= MAX_NAME_LENGTH);
            let services = services.take(NodeDescription::MAX_UNREACHABLE_SERVICES);
            publish(
                &self.outputs.unreachable,
                services.map(|(name, port)| (name, port.into())).collect(),
            );
        }
        Ok(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn run_ends_when_the_sender_is_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let files = GatewayFiles::new(dir.path(), dir.path());
        let (sender, config) = watch::channel(Some(Arc::<GatewayInput>::default()));
        drop(sender);
        let running = run(files, config, Outputs::default());
        timeout(RETRY_DELAY, running).await.unwrap();
    }
}
