//! The program that runs in each container of `skep test network`. It responds to each connection with the
//! client's address. It also connects to every other test container and to targets outside its node, and
//! prints the results.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anyhow::Context;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use skep_common::accept;
use skep_host::say;
use skep_network::connectivity::segmentation::{DISCARD_PORT, discard, is_lost, loses_large_packets};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, lookup_host};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// The names of the two test services that run this program.
pub const PLAIN: &str = "skep-test-plain";
pub const ENCRYPTED: &str = "skep-test-encrypted";
pub const PORT: u16 = 80;
/// How long to wait until DNS returns all containers.
const DNS_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long failed connections are retried. Retries are needed because a task's name resolves before the task
/// listens.
const RETRY_PERIOD: Duration = Duration::from_secs(8);
/// How long egress connections are retried. They go to the published port of the service [`PLAIN`], whose
/// tasks may start later than this container.
const EGRESS_RETRY_PERIOD: Duration = Duration::from_secs(16);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Padding after the address, so that a response needs full-size packets.
const PADDING_BYTES: usize = 16 << 10;

#[derive(Debug, clap::Args)]
pub struct PeerOptions {
    /// The service whose containers to connect to
    #[arg(long)]
    service: String,
    /// The number of containers to expect
    #[arg(long)]
    count: usize,
    /// A published port as NODE=ADDRESS. The first one on another node is the target of the egress test
    #[arg(long)]
    entry: Vec<String>,
    /// A TCP server outside of the swarm, as HOST:PORT
    #[arg(long)]
    egress: Option<String>,
}

/// Environment variable with the name of the container's node.
pub const NODE_ENV: &str = "SKEP_TEST_NODE";

/// The results of one container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerReport {
    pub service: String,
    pub node: String,
    /// Maps each container address from DNS to the connection's error. The error is empty on success.
    pub tasks: BTreeMap<String, String>,
    /// The addresses in `tasks` to which large packets are lost.
    pub loses_large_packets: BTreeSet<String>,
    /// The error of each connection to the virtual IP. It is empty on success.
    pub vip: Vec<String>,
    /// Maps each target outside this node to the connection's error. The error is empty on success.
    pub egress: BTreeMap<String, String>,
}

/// The source address of a connection, as each end saw it.
#[derive(Clone, Copy, Debug)]
pub struct SourceAddress {
    pub sent: IpAddr,
    pub seen: IpAddr,
}

/// Runs until SIGTERM.
///
/// # Errors
/// The listener cannot be set up.
pub async fn run(peer: PeerOptions) -> anyhow::Result<()> {
    let mut stop = signal(SignalKind::terminate())?;
    // A client that has reached `PORT` expects the other port to be open too.
    let discarding = listen(DISCARD_PORT).await?;
    let listener = listen(PORT).await?;
    let node_name = std::env::var(NODE_ENV).with_context(|| format!("read {NODE_ENV}"))?;
    tokio::spawn(async move {
        let handle = |stream, _| respond(stream);
        accept(&listener, &mut JoinSet::new(), handle).await
    });
    tokio::spawn(async move { accept(&discarding, &mut JoinSet::new(), |stream, _| discard(stream)).await });
    tokio::select! {
        _ = stop.recv() => return Ok(()),
        report = run_checks(&peer, node_name) => say!("{}", serde_json::to_string(&report)?),
    }
    stop.recv().await;
    Ok(())
}

async fn listen(port: u16) -> anyhow::Result<TcpListener> {
    // The IPv6 address accepts both IPv6 and IPv4 clients. The IPv4 address is the fallback for kernels
    // without IPv6.
    let addresses: [SocketAddr; 2] = [
        (Ipv6Addr::UNSPECIFIED, port).into(),
        (Ipv4Addr::UNSPECIFIED, port).into(),
    ];
    let listener = TcpListener::bind(&addresses[..]).await;
    listener.with_context(|| format!("listen on port {port}"))
}

async fn respond(mut stream: TcpStream) {
    // This fails only if the client has reset the connection.
    let Ok(client) = stream.peer_addr() else { return };
    let text = format!("{}\n{}", client.ip().to_canonical(), ".".repeat(PADDING_BYTES));
    // Errors are ignored, because the client detects an incomplete response.
    drop(stream.write_all(text.as_bytes()).await);
    drop(stream.shutdown().await);
}

async fn run_checks(peer: &PeerOptions, node: String) -> PeerReport {
    let started_at = Instant::now();
    let mut addresses = BTreeSet::new();
    while addresses.len() < peer.count && started_at.elapsed() < DNS_TIMEOUT {
        addresses.extend(resolve(&format!("tasks.{}", peer.service)).await);
        sleep(POLL_INTERVAL).await;
    }
    let tasks =
        join_all(addresses.into_iter().map(|address| async move {
            (address.ip().to_string(), check_task(&peer.service, address).await)
        }));
    let (tasks, egress) = tokio::join!(tasks, egress(peer, &node));
    let vip = resolve(&peer.service).await;
    let vip = match vip.first() {
        Some(vip) => join_all((0..peer.count).map(|_| probe(*vip))).await,
        None => vec![Err(io::Error::other(format!(
            "the name {} has no address",
            peer.service
        )))],
    };
    let lossy = tasks.iter().filter(|(_, result)| matches!(result, Ok(true)));
    PeerReport {
        service: peer.service.clone(),
        node,
        loses_large_packets: lossy.map(|(address, _)| address.clone()).collect(),
        tasks: tasks
            .into_iter()
            .map(|(address, result)| (address, error_text(result)))
            .collect(),
        egress,
        vip: vip.into_iter().map(error_text).collect(),
    }
}

/// The error as the report shows it. Empty after a success.
pub fn error_text<T>(result: io::Result<T>) -> String {
    result.err().map(|error| error.to_string()).unwrap_or_default()
}

/// Connects to another test container. Returns whether large packets to it are lost.
async fn check_task(service: &str, address: SocketAddr) -> io::Result<bool> {
    probe(address).await?;
    // WireGuard splits large packets before the card sees them.
    if service == ENCRYPTED {
        return Ok(false);
    }
    let address = SocketAddr::new(address.ip(), DISCARD_PORT);
    let send_once = move |form| async move { is_lost(TcpStream::connect(address).await?, form).await };
    loses_large_packets(|form| retry(RETRY_PERIOD, move || send_once(form))).await
}

/// Tests outbound connections. A connection to another node's address takes the same path as one to the
/// internet: it is masqueraded, and leaves through the uplink.
async fn egress(peer: &PeerOptions, node: &str) -> BTreeMap<String, String> {
    let mut entries = peer.entry.iter().filter_map(|entry| entry.rsplit_once('='));
    let other = entries
        .find(|(name, _)| *name != node)
        .map(|(_, address)| address);
    let targets = other.into_iter().chain(peer.egress.as_deref());
    let results = targets.map(|target| async move {
        let result = retry(EGRESS_RETRY_PERIOD, || TcpStream::connect(target)).await;
        (target.to_string(), error_text(result))
    });
    join_all(results).await.into_iter().collect()
}

/// Resolves a name. Returns only IPv4 addresses, so that each container counts once.
async fn resolve(name: &str) -> Vec<SocketAddr> {
    match timeout(ATTEMPT_TIMEOUT, lookup_host((name, PORT))).await {
        Ok(Ok(addresses)) => addresses.filter(SocketAddr::is_ipv4).collect(),
        // Ignore the error. The caller retries the lookup, and in the end reports the missing addresses.
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

/// Reads the response of the test container at `address`.
pub async fn probe(address: SocketAddr) -> io::Result<SourceAddress> {
    retry(RETRY_PERIOD, || read_response(address)).await
}

async fn retry<T, F: Future<Output = io::Result<T>>>(
    period: Duration,
    attempt: impl Fn() -> F,
) -> io::Result<T> {
    let deadline = Instant::now() + period;
    let no_response = || io::Error::new(io::ErrorKind::TimedOut, "no response");
    let mut last = no_response();
    while Instant::now() < deadline {
        match timeout(ATTEMPT_TIMEOUT, attempt()).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => {
                last = error;
                sleep(POLL_INTERVAL).await;
            }
            Err(_) => last = no_response(),
        }
    }
    Err(last)
}

async fn read_response(address: SocketAddr) -> io::Result<SourceAddress> {
    let mut stream = TcpStream::connect(address).await?;
    let sent = stream.local_addr()?.ip();
    let mut text = String::new();
    stream.read_to_string(&mut text).await?;
    match text.split_once('\n') {
        Some((seen, rest)) if rest.len() == PADDING_BYTES => Ok(SourceAddress {
            sent,
            seen: seen.parse().map_err(io::Error::other)?,
        }),
        _ => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[skep_sim_kernel::test]
    async fn a_peer_that_starts_slowly_is_reached() {
        let address = skep_sim::free_address();
        let request = tokio::spawn(probe(address));
        sleep(Duration::from_secs(3)).await;
        let listener = TcpListener::bind(address).await.unwrap();
        tokio::spawn(async move { respond(listener.accept().await.unwrap().0).await });
        let source = request.await.unwrap().unwrap();
        assert_eq!(source.seen, source.sent);
    }
}
