//! A node's network: overlays, the routing mesh, floating IPs, encryption, DNS and the firewall.
//!
//! The agent calls [`serve_driver`] first, even without a swarm, because Docker waits for that socket when it
//! starts. It calls [`start()`] once the node is in a swarm. The desired state has four inputs: the node's
//! assignments, the liveness of other nodes, the local endpoints and the host's interfaces. When one changes,
//! `reconciler.rs` computes the desired state again and applies the difference.
//!
//! - [`core`] computes the eBPF tables, DNS records and firewall rules, as pure functions.
//! - [`io`] talks to rtnetlink, nftables, iptables and procfs.
//! - [`driver`] is Docker's network driver, which connects containers to overlays.
//! - [`floating_ip`] puts floating IPs on interfaces, and moves them in clouds.
//! - [`gateway`] configures this node's HTTP gateway.
//! - [`tunnel`] maintains the WireGuard devices of encrypted networks.
//! - [`container_dns`] serves DNS inside containers, and [`connectivity`] tests the paths to other nodes.

pub mod access;
mod bridges;
pub mod connectivity;
pub mod core;
mod datapath;
pub mod dns;
mod driver;
pub mod encryption;
mod error;
pub mod firewall;
pub mod floating_ip;
mod flows;
pub mod gateway;
mod host_ports;
mod inputs;
pub mod io;
pub mod links;
mod mesh;
mod overlay;
pub mod peers;
mod policy;
pub mod port_forwarding;
mod reconciler;
mod start;
mod teardown;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use skep_ebpf_loader::{DropReason, FlowTables, FlowUsage};
use skep_failover::{LeaseStatus, Probe};
use skep_model::api::dns::ZoneServerStatus;
use skep_model::{Address, Flow, PolicyViolation};
use tokio::sync::{Mutex, broadcast, mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio_util::task::AbortOnDropHandle;

pub use driver::io::state::{Driver, DriverError};
pub use error::NetworkError;
pub use inputs::{DesiredNetworkState, NetworkConfig, TlsIdentity};
pub use start::start;
pub use teardown::{NetworkCleanup, remove_local_networks};

use skep_docker::engine::Engine;
use skep_host::error_format::chain;

use self::core::problems::Problem;
use connectivity::io::tester;
use encryption::io::key_file::KeyFile;
use encryption::io::{devices, tunnel};
use floating_ip::LocalIngress;
use floating_ip::io::address_reconciler::AddressReconciler;
use floating_ip::io::dsr_check::DsrStatus;
use floating_ip::io::provider;
use gateway::core::stats::GatewayStats;
use io::namespace::Namespace;
use reconciler::{ReconcilerReports, ReconcilerRequest};

/// The capacity of the network reconciler's request queue. When the queue is full, each sender waits until
/// its own deadline.
const REQUEST_QUEUE_SIZE: usize = 64;

/// Serves the Docker network driver on `<plugin_dir>/skep.sock`. The driver loads its saved state from
/// `run_dir`, or else `state_dir`.
///
/// # Errors
/// When the socket or the driver's records cannot be made.
pub async fn serve_driver(
    state_dir: &Path,
    run_dir: &Path,
    plugin_dir: &Path,
) -> Result<Driver, NetworkError> {
    let driver = Driver::open(state_dir, run_dir).await?;
    driver::io::socket::serve(plugin_dir, driver.clone())?;
    Ok(driver)
}

/// Removes the driver's socket when the agent ends. The Engine then finds no driver until the next agent
/// starts.
///
/// # Errors
/// When the socket's file cannot be removed.
pub fn remove_driver_socket(plugin_dir: &Path) -> Result<(), NetworkError> {
    Ok(driver::io::socket::remove(plugin_dir)?)
}

/// The handle of this node's running network.
#[derive(Debug)]
pub struct Network {
    driver: Driver,
    engine: Engine,
    desired: watch::Receiver<DesiredNetworkState>,
    reports: ReconcilerReports,
    reconciler_requests: mpsc::Sender<ReconcilerRequest>,
    flows: Arc<FlowTables>,
    dns: Mutex<Option<skep_dns::Server>>,
    dns_counts: Arc<skep_dns::Counts>,
    dns_observer: Arc<policy::io::dns_observer::DnsObserver>,
    probe: Probe,
    address_reconciler: Mutex<Option<AddressReconciler>>,
    provider: Option<watch::Receiver<provider::Statuses>>,
    spoof_test: watch::Receiver<DsrStatus>,
    connectivity: watch::Receiver<Arc<tester::ConnectivityReport>>,
    gateway_counters: watch::Receiver<GatewayStats>,
    tunnel: watch::Receiver<tunnel::State>,
    key_rotations: mpsc::Sender<tunnel::RotationRequest>,
    namespace: Arc<Namespace>,
    run_dir: PathBuf,
    keys: KeyFile,
    reconciler: JoinHandle<()>,
    /// Helper tasks, which end with the network.
    helpers: Mutex<Vec<AbortOnDropHandle<()>>>,
    /// Each `skep flows` command receives the observed connections through this channel. `None` while no such
    /// command runs.
    flow_subscribers: Mutex<Option<broadcast::Sender<Arc<Vec<Flow>>>>>,
    /// Held while a local Docker network is checked for clashes and created, so that no other network is
    /// created in between.
    local_network_lock: Mutex<()>,
    /// Set when the node leaves its swarm.
    is_leaving: AtomicBool,
}

impl Network {
    /// The Raft index of the desired state that was last applied to the eBPF maps, the firewall and DNS.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.reports.applied.clone()
    }

    /// The network problems to show in this node's status message.
    pub fn problems(&self) -> watch::Receiver<Vec<Problem>> {
        self.reports.problems.clone()
    }

    /// The reason why this node's containers cannot reach containers on other nodes; empty if there is no
    /// outage.
    pub fn outage(&self) -> watch::Receiver<String> {
        self.reports.outage.clone()
    }

    /// Whether each node is alive, by node index. A node counts as dead while it does not respond to the
    /// probes of several peers.
    pub fn alive(&self) -> watch::Receiver<Arc<BTreeMap<u32, bool>>> {
        self.probe.alive.clone()
    }

    /// Whether this node is cut off from all other nodes. That is the case if each of them is marked as dead
    /// or does not respond to probes. The marks alone are not enough, because an isolated node never marks
    /// other nodes as dead.
    pub fn is_isolated(&self) -> bool {
        let alive = self.probe.alive.borrow().clone();
        let faults = self.probe.path_faults.borrow().clone();
        let is_silent = |node| faults.get(node).is_some_and(|fault| fault.silence.is_some());
        alive.iter().all(|(node, is_alive)| !is_alive || is_silent(node))
    }

    /// Returns the source addresses of received probes that differ from their sender's known address.
    pub fn unexpected_sources(&self) -> Vec<IpAddr> {
        let faults = self.probe.path_faults.borrow();
        faults.values().filter_map(|fault| fault.source).collect()
    }

    /// The active node of each floating IP, by the address's index.
    pub fn floating_ip_owners(&self) -> watch::Receiver<Arc<BTreeMap<u32, LeaseStatus>>> {
        self.probe.lease_statuses.clone()
    }

    /// The cloud provider's view of the floating IPs that are active on this node. `None` without an ingress
    /// hook.
    pub fn provider(&self) -> Option<watch::Receiver<provider::Statuses>> {
        self.provider.clone()
    }

    /// The size in bytes of the largest IP packet that containers on other nodes can send here without
    /// fragmentation.
    pub fn mtu(&self) -> watch::Receiver<u32> {
        self.reports.mtu.clone()
    }

    /// The value of [`skep_model::NodeDescription::other_addresses`]. `None` until the interfaces were read.
    pub fn other_addresses(&self) -> watch::Receiver<Option<Vec<Address>>> {
        self.reports.other_addresses.clone()
    }

    /// The result of testing whether packets with another node's source address reach this node.
    pub fn spoof_test(&self) -> watch::Receiver<DsrStatus> {
        self.spoof_test.clone()
    }

    /// The results of the network tests between this node and other nodes.
    pub fn connectivity(&self) -> watch::Receiver<Arc<tester::ConnectivityReport>> {
        self.connectivity.clone()
    }

    /// The request counters of this node's gateway.
    pub fn gateway_counters(&self) -> watch::Receiver<GatewayStats> {
        self.gateway_counters.clone()
    }

    /// The state of this node's tunnel for encrypted networks.
    pub fn tunnel(&self) -> watch::Receiver<tunnel::State> {
        self.tunnel.clone()
    }

    /// Starts a rotation of this node's WireGuard keys. Returns `false` if one is already in progress.
    ///
    /// # Errors
    /// When the network has stopped, or the new key cannot be saved.
    pub async fn rotate_keys(&self) -> Result<bool, NetworkError> {
        let (reply, response) = oneshot::channel();
        let sent = self.key_rotations.send(reply).await;
        sent.map_err(|_| NetworkError::Stopped)?;
        let started = response.await.map_err(|_| NetworkError::Stopped)?;
        started.map_err(NetworkError::File)
    }

    /// The interfaces to which this node adds floating IPs when it takes them over.
    pub fn local_ingress(&self) -> Arc<LocalIngress> {
        self.reports.local_ingress.borrow().clone()
    }

    /// Hands this node's floating IPs to other nodes before a planned stop. Waits until `deadline` at most.
    pub async fn hand_over_all(&self, deadline: Duration) {
        self.probe.hand_over_all(deadline).await;
    }

    /// The number of packets that were dropped so far, by reason.
    ///
    /// # Errors
    /// When the counters cannot be read.
    pub async fn drops(&self) -> Result<Vec<(DropReason, u64)>, NetworkError> {
        self.request(ReconcilerRequest::Drops).await?
    }

    /// The number of packets from local containers that violated network policy so far.
    ///
    /// # Errors
    /// When the counters cannot be read.
    pub async fn violations(&self) -> Result<Vec<PolicyViolation>, NetworkError> {
        let counts = self.request(ReconcilerRequest::Violations).await??;
        let assignments = self.desired.borrow().assignments.clone();
        Ok(policy::core::rules::name_violations(&assignments, &counts))
    }

    /// The addresses on which this node serves the swarm's DNS zones, and an error message for each port that
    /// it cannot use.
    ///
    /// # Errors
    /// When the network has stopped.
    pub async fn zone_listeners(&self) -> Result<ZoneServerStatus, NetworkError> {
        self.request(ReconcilerRequest::ZoneListeners).await
    }

    /// How full the flow tables are.
    ///
    /// # Errors
    /// When the flow tables cannot be read.
    pub async fn flow_usage(&self) -> Result<FlowUsage, NetworkError> {
        flows::io::cleanup::usage(&self.flows).await
    }

    /// Sends a request to the network reconciler, and waits for the response.
    async fn request<T>(
        &self,
        make_request: impl FnOnce(oneshot::Sender<T>) -> ReconcilerRequest,
    ) -> Result<T, NetworkError> {
        let (reply, response) = oneshot::channel();
        let sent = self.reconciler_requests.send(make_request(reply)).await;
        sent.map_err(|_| NetworkError::Stopped)?;
        response.await.map_err(|_| NetworkError::Stopped)
    }

    /// Counters of the containers' DNS queries.
    pub fn dns_counts(&self) -> Arc<skep_dns::Counts> {
        Arc::clone(&self.dns_counts)
    }

    pub fn driver(&self) -> Driver {
        self.driver.clone()
    }

    /// Stops the network, with its probes and DNS. With `remove`, the node leaves its swarm, and all of
    /// Skep's objects in the kernel and the Engine are removed. Without `remove`, these objects stay and keep
    /// forwarding packets.
    ///
    /// # Errors
    /// [`NetworkError::Stopped`] on a second call. Otherwise the error lists what could not be removed;
    /// everything else is removed.
    pub async fn stop(&self, remove: bool) -> Result<(), NetworkError> {
        let mut errors = Vec::new();
        if remove {
            // This flag prevents the creation of new local Docker networks.
            self.is_leaving.store(true, Ordering::Release);
            let _guard = self.local_network_lock.lock().await;
            let removed = remove_local_networks(&self.engine, &self.driver).await;
            errors.extend(removed.err().map(Into::into));
        }
        // Stop the helper tasks before the objects that they manage are removed.
        for helper in self.helpers.lock().await.drain(..) {
            helper.abort();
            if let Err(error) = helper.await
                && !error.is_cancelled()
            {
                tracing::error!(error = %chain(&error), "a network helper task failed");
            }
        }
        if let Some(address_reconciler) = self.address_reconciler.lock().await.take() {
            address_reconciler.stop(remove).await;
        }
        let stop = |reply| ReconcilerRequest::Stop { remove, reply };
        errors.extend(self.request(stop).await?);
        if let Some(dns) = self.dns.lock().await.take() {
            dns.stop().await;
        }
        if remove {
            let stopped = devices::stop_all_processes(&self.run_dir).await;
            errors.extend(stopped.err().map(Into::into));
            errors.extend(self.namespace.remove().err().map(Into::into));
            errors.extend(self.keys.remove().err().map(Into::into));
        }
        // The network reconciler has responded to the stop request, so it has no work left.
        self.reconciler.abort();
        if errors.is_empty() {
            Ok(())
        } else {
            Err(NetworkError::Incomplete(errors))
        }
    }
}
