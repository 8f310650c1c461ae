//! Starts the probes, and gives their results to the agent. Before a planned stop, hands this node's floating
//! IPs over to other nodes. Also defines the default UDP port and the start-up errors.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tokio::sync::watch;
use tracing::warn;

use crate::core::lease_status::LeaseStatus;
use crate::core::path_fault::PathFault;
use crate::core::probe_spec::ProbeSpec;
use crate::io::callbacks::Sink;
use crate::io::clock;
use crate::io::echo::EchoSocket;
use crate::io::probe_loop::{Mode, Outputs, Prober};
use crate::io::udp_socket::Sockets;

/// The default UDP port. It is Swarm's gossip port, which firewalls already allow.
pub const DEFAULT_PORT: u16 = 7946;

#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    #[error("bind the probe socket to {address} over UDP: {source}")]
    Bind { address: SocketAddr, source: io::Error },
    #[error("start the thread of the probes: {0}")]
    Thread(io::Error),
    #[error("read the clock of the probes: {0}")]
    Clock(nix::Error),
}

pub struct ProbeConfig {
    /// The node's data-path address, usually with [`DEFAULT_PORT`].
    pub bind: SocketAddr,
    /// This node's index.
    pub self_index: u32,
}

/// A handle to the running probes. Dropping it stops them without notifying the peers.
#[derive(Debug)]
pub struct Probe {
    /// Whether each peer is alive, by node index. The value is `false` for a peer that is marked as dead.
    pub alive: watch::Receiver<Arc<BTreeMap<u32, bool>>>,
    /// The peers that are marked as dead but whose kernel still responds. Only their agent is down.
    pub silent: watch::Receiver<Arc<BTreeSet<u32>>>,
    /// The peers that are not marked as dead, although neither they nor their kernels respond to this node.
    pub unreachable: watch::Receiver<Arc<BTreeSet<u32>>>,
    /// The latest round-trip time of every peer that has responded. Updated at least every second.
    pub rtt: watch::Receiver<Arc<BTreeMap<u32, Duration>>>,
    /// The status of each lease, by lease index.
    pub lease_statuses: watch::Receiver<Arc<BTreeMap<u32, LeaseStatus>>>,
    /// The hashes of the tasks that each node reports as ended.
    pub withdrawn: watch::Receiver<Arc<BTreeMap<u32, BTreeSet<u64>>>>,
    /// The faults on the path to each peer, by node index. Updated every second.
    pub path_faults: watch::Receiver<Arc<BTreeMap<u32, PathFault>>>,
    self_index: u32,
    local_addr: SocketAddr,
    mode: watch::Sender<Mode>,
    thread: Option<JoinHandle<()>>,
}

impl Probe {
    /// The socket's local address.
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Hands all addresses to their next owners before a planned stop, and stops claiming new ones. Returns
    /// when this node holds none, or at the deadline.
    pub async fn hand_over_all(&self, deadline: Duration) {
        self.mode.send_modify(|mode| *mode = Mode::HandOver.max(*mode));
        let self_index = self.self_index;
        let mut statuses = self.lease_statuses.clone();
        let free = statuses.wait_for(|all| all.values().all(|status| status.holder != Some(self_index)));
        if !matches!(tokio::time::timeout(deadline, free).await, Ok(Ok(_))) {
            warn!("not every address was handed over in time");
        }
    }

    /// Stops the probes without notifying the peers. Returns when their port is free.
    pub async fn stop(&self) {
        self.mode.send_replace(Mode::Stop);
        self.mode.closed().await;
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        self.mode.send_replace(Mode::Stop);
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            warn!("the thread of the probes had panicked");
        }
    }
}

/// Starts the probe thread with the configuration in `spec`. If the channel closes, its last value stays
/// in effect.
///
/// # Errors
/// When the address cannot be bound, or the thread cannot be started.
pub fn start(
    config: ProbeConfig,
    spec: watch::Receiver<Arc<ProbeSpec>>,
    sink: Box<dyn Sink>,
) -> Result<Probe, ProbeError> {
    let address = config.bind;
    let sockets = Sockets::bind(address).map_err(|source| ProbeError::Bind { address, source })?;
    let local_addr = sockets.local_addr().unwrap_or(address);
    let now = clock::monotonic().map_err(ProbeError::Clock)?;
    // The boot ID must not be 0, and 63 random bits are enough.
    let boot = rand::random::<u64>() | 1;
    let (mode, mode_receiver) = watch::channel(Mode::Run);
    let outputs = Outputs::default();
    let mut probe = Probe {
        alive: outputs.alive.subscribe(),
        silent: outputs.silent.subscribe(),
        unreachable: outputs.unreachable.subscribe(),
        rtt: outputs.rtt.subscribe(),
        lease_statuses: outputs.lease_statuses.subscribe(),
        withdrawn: outputs.withdrawn.subscribe(),
        path_faults: outputs.path_faults.subscribe(),
        self_index: config.self_index,
        local_addr,
        mode,
        thread: None,
    };
    let echo_socket =
        EchoSocket::bind(address.ip()).map_err(|source| ProbeError::Bind { address, source })?;
    let prober = Prober::new(config.self_index, boot, echo_socket, now, outputs, sink);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(ProbeError::Thread)?;
    let thread = thread::Builder::new()
        .name("probe".to_string())
        .spawn(move || runtime.block_on(prober.run(sockets, spec, mode_receiver)))
        .map_err(ProbeError::Thread)?;
    probe.thread = Some(thread);
    Ok(probe)
}

#[cfg(test)]
mod tests;
