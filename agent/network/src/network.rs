//! The handle of a running network: its reports, its requests, and its stop.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use skep_ebpf_loader::{DropReason, FlowTables, FlowUsage};
use skep_failover::io::task_echo;
use skep_failover::{LeaseStatus, Probe};
use skep_host::error_format::chain;
use skep_model::api::dns::ZoneServerStatus;
use skep_model::api::ingress::AddressUse;
use skep_model::api::net::PathInfo;
use skep_model::{Address, FloatingIpAssignment, FlowHistory, Nanos, NetworkAssignment, PolicyViolation};
use skep_model::{Task, TaskId, Timestamp};
use tokio::sync::{Mutex, broadcast, mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio_util::task::AbortOnDropHandle;

use crate::connectivity::io::tester;
use crate::core::problems::Problem;
use crate::datapath::io::queries::{Queries, Query};
use crate::direct_paths::io::tester::PathRequest;
use crate::driver::io::local_networks::LocalNetworks;
use crate::encryption::io::key_file::KeyFile;
use crate::encryption::io::{devices, tunnel};
use crate::firewall::core::docker_user::DockerUser;
use crate::floating_ip::LocalFloatingIps;
use crate::floating_ip::io::address_reconciler::AddressReconciler;
use crate::floating_ip::io::dsr_check::DsrStatus;
use crate::floating_ip::io::{address_probe, provider};
use crate::flows::io::cleanup;
use crate::flows::io::monitor::{Batch, FlowMonitor};
use crate::flows::io::recorder::RecorderHandle;
use crate::gateway::core::stats::GatewayStats;
use crate::io::namespace::Namespace;
use crate::peers::core::peer_addresses::peer_address;
use crate::peers::core::task_echo::task_key;
use crate::policy::core::violations::name_violations;
use crate::reconciler::io::channels::{ReconcilerRequest, StopRequest};
use crate::{DesiredNetworkState, Driver, NetworkError};

/// The handle of this node's running network.
#[derive(Debug)]
pub struct Network {
    pub(crate) driver: Driver,
    pub(crate) data_path_address: IpAddr,
    pub(crate) desired: watch::Receiver<DesiredNetworkState>,
    pub(crate) local_networks: Arc<LocalNetworks>,
    pub(crate) reports: NetworkReports,
    pub(crate) reconciler: ReconcilerHandle,
    pub(crate) flows: Arc<FlowTables>,
    pub(crate) flow_monitor: Arc<FlowMonitor>,
    /// `None` if the history of flows is off.
    pub(crate) recorder: Option<RecorderHandle>,
    pub(crate) path_requests: mpsc::Sender<PathRequest>,
    pub(crate) dns_counts: Arc<skep_dns::Counts>,
    pub(crate) dns: Mutex<Option<skep_dns::Server>>,
    pub(crate) probes: ProbeHandle,
    pub(crate) tunnel: TunnelHandle,
    /// Helper tasks, which end with the network.
    pub(crate) helpers: Mutex<Vec<AbortOnDropHandle<()>>>,
}

/// The values that the network's tasks publish. The method of [`Network`] with the same name describes each.
#[derive(Debug)]
pub(crate) struct NetworkReports {
    pub applied: watch::Receiver<u64>,
    pub port_rules_applied: watch::Receiver<u64>,
    pub has_started: watch::Receiver<bool>,
    pub problems: watch::Receiver<Vec<Problem>>,
    pub docker_user: watch::Receiver<DockerUser>,
    pub outage: watch::Receiver<String>,
    pub local_floating_ips: watch::Receiver<Arc<LocalFloatingIps>>,
    pub mtu: watch::Receiver<u32>,
    pub other_addresses: watch::Receiver<Option<Vec<Address>>>,
    pub connectivity: watch::Receiver<Arc<tester::ConnectivityReport>>,
    pub gateway_counters: watch::Receiver<GatewayStats>,
    pub unreachable_services: watch::Receiver<BTreeMap<String, u32>>,
    pub address_conflicts: watch::Receiver<BTreeMap<u32, String>>,
}

#[derive(Debug)]
pub(crate) struct ReconcilerHandle {
    pub requests: mpsc::Sender<ReconcilerRequest>,
    pub queries: Queries,
    pub task: JoinHandle<()>,
}

/// The liveness probes, and the tasks that react to their results.
#[derive(Debug)]
pub(crate) struct ProbeHandle {
    pub probe: Probe,
    pub address_reconciler: Mutex<Option<AddressReconciler>>,
    pub provider: Option<watch::Receiver<provider::Statuses>>,
    pub provider_problems: watch::Receiver<Vec<String>>,
    pub spoof_test: watch::Receiver<DsrStatus>,
}

/// The channels of the task that manages the WireGuard devices, and what that task leaves on the host.
#[derive(Debug)]
pub(crate) struct TunnelHandle {
    pub state: watch::Receiver<tunnel::State>,
    pub key_rotations: mpsc::Sender<tunnel::RotationRequest>,
    pub namespace: Arc<Namespace>,
    pub run_dir: PathBuf,
    pub keys: KeyFile,
}

impl Network {
    /// The Raft index of the desired state that was last applied to the eBPF maps, the firewall and DNS.
    /// `reconciler/core/order.rs` lists the steps that must have succeeded.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.reports.applied.clone()
    }

    /// Like [`Self::applied`], but the bans also guard all ports that are published at this index.
    pub fn port_rules_applied(&self) -> watch::Receiver<u64> {
        self.reports.port_rules_applied.clone()
    }

    /// Whether the first update of the eBPF maps and the firewall has ended, with or without success. Until
    /// then, this node may drop the packets of other nodes, so a test of the path to it would blame the network.
    pub fn has_started(&self) -> watch::Receiver<bool> {
        self.reports.has_started.clone()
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

    /// Whether the routing mesh refuses outside clients, because the host's firewall cannot decide on them.
    pub fn is_mesh_closed(&self) -> bool {
        self.reports.docker_user.borrow().closes_mesh()
    }

    /// Whether each node is alive, by node index. A node counts as dead while it does not respond to the
    /// probes of several peers.
    pub fn alive(&self) -> watch::Receiver<Arc<BTreeMap<u32, bool>>> {
        self.probes.probe.alive.clone()
    }

    /// The indexes of the nodes whose kernel responds, but whose agent does not.
    pub fn silent(&self) -> watch::Receiver<Arc<BTreeSet<u32>>> {
        self.probes.probe.silent.clone()
    }

    /// Asks the data planes of the tasks' nodes. Returns the tasks that are confirmed to run within `timeout`.
    ///
    /// # Errors
    /// When the socket cannot be opened or read.
    pub async fn running_tasks(&self, tasks: &[&Task], timeout: Duration) -> io::Result<Vec<TaskId>> {
        let assignments = self.desired.borrow().assignments.clone();
        let targets = tasks.iter().filter_map(|task| {
            let address = peer_address(&assignments, assignments.peers.get(&task.node_id)?)?;
            let target = task_echo::Target {
                node: (address, skep_failover::DEFAULT_PORT).into(),
                key: task_key(&task.id),
            };
            Some((task.id.clone(), target))
        });
        task_echo::probe(self.data_path_address, targets.collect(), timeout).await
    }

    /// Whether this node is cut off from all other nodes. That is the case if each of them is marked as dead
    /// or does not respond to probes. The marks alone are not enough, because an isolated node never marks
    /// other nodes as dead.
    pub fn is_isolated(&self) -> bool {
        let alive = self.probes.probe.alive.borrow().clone();
        let faults = self.probes.probe.path_faults.borrow().clone();
        let is_silent = |node| faults.get(node).is_some_and(|fault| fault.silence.is_some());
        alive.iter().all(|(node, is_alive)| !is_alive || is_silent(node))
    }

    /// Returns the source addresses of received probes that differ from their sender's known address.
    pub fn unexpected_sources(&self) -> Vec<IpAddr> {
        let faults = self.probes.probe.path_faults.borrow();
        faults.values().filter_map(|fault| fault.source).collect()
    }

    /// The active node of each floating IP, by the address's index.
    pub fn floating_ip_owners(&self) -> watch::Receiver<Arc<BTreeMap<u32, LeaseStatus>>> {
        self.probes.probe.lease_statuses.clone()
    }

    /// The cloud provider's view of the floating IPs that are active on this node. `None` without a floating
    /// IP hook.
    pub fn provider(&self) -> Option<watch::Receiver<provider::Statuses>> {
        self.probes.provider.clone()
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
        self.probes.spoof_test.clone()
    }

    /// The results of the network tests between this node and other nodes.
    pub fn connectivity(&self) -> watch::Receiver<Arc<tester::ConnectivityReport>> {
        self.reports.connectivity.clone()
    }

    /// Whether packets go to each other node without VXLAN, and why. `with_test` first tests all paths, which
    /// takes a few seconds. Otherwise, only the paths that have had traffic or a test are listed.
    ///
    /// # Errors
    /// When the network has stopped, or the paths cannot be tested.
    pub async fn paths(&self, with_test: bool) -> Result<Vec<PathInfo>, NetworkError> {
        let (reply, response) = oneshot::channel();
        let sent = self.path_requests.send(PathRequest { with_test, reply }).await;
        sent.map_err(|_| NetworkError::Stopped)?;
        response.await.map_err(|_| NetworkError::PathTest)
    }

    /// The request counters of this node's gateway.
    pub fn gateway_counters(&self) -> watch::Receiver<GatewayStats> {
        self.reports.gateway_counters.clone()
    }

    /// The value of [`skep_model::NodeDescription::unreachable_services`].
    pub fn unreachable_services(&self) -> watch::Receiver<BTreeMap<String, u32>> {
        self.reports.unreachable_services.clone()
    }

    /// The value of [`skep_model::NodeDescription::address_conflicts`].
    pub fn address_conflicts(&self) -> watch::Receiver<BTreeMap<u32, String>> {
        self.reports.address_conflicts.clone()
    }

    /// The state of this node's tunnel for encrypted networks.
    pub fn tunnel(&self) -> watch::Receiver<tunnel::State> {
        self.tunnel.state.clone()
    }

    /// Starts a rotation of this node's WireGuard keys. Returns `false` if one is already in progress.
    ///
    /// # Errors
    /// When the network has stopped, or the new key cannot be saved.
    pub async fn rotate_keys(&self) -> Result<bool, NetworkError> {
        let (reply, response) = oneshot::channel();
        let sent = self.tunnel.key_rotations.send(reply).await;
        sent.map_err(|_| NetworkError::Stopped)?;
        let started = response.await.map_err(|_| NetworkError::Stopped)?;
        started.map_err(NetworkError::File)
    }

    /// The interfaces to which this node adds floating IPs when it takes them over.
    pub fn local_floating_ips(&self) -> Arc<LocalFloatingIps> {
        self.reports.local_floating_ips.borrow().clone()
    }

    /// Probes whether a host uses an address that is about to become a floating IP. If `interface` is empty,
    /// the interface is chosen as for a floating IP.
    ///
    /// # Errors
    /// When the interfaces cannot be listed, or the probes cannot be sent.
    pub async fn probe_address(&self, address: Address, interface: &str) -> Result<AddressUse, NetworkError> {
        let floating_ip = FloatingIpAssignment {
            address,
            interface: interface.to_string(),
            ..FloatingIpAssignment::default()
        };
        let snapshot = self.driver.links().snapshot().await?;
        Ok(address_probe::check_new(&floating_ip, &snapshot, self.data_path_address).await?)
    }

    /// Hands this node's floating IPs to other nodes before a planned stop. Waits until `deadline` at most.
    pub async fn hand_over_all(&self, deadline: Duration) {
        self.probes.probe.hand_over_all(deadline).await;
    }

    /// The number of packets that were dropped so far, by reason.
    ///
    /// # Errors
    /// When the counters cannot be read.
    pub async fn drops(&self) -> Result<Vec<(DropReason, u64)>, NetworkError> {
        self.reconciler.queries.send(Query::Drops).await
    }

    /// The number of packets from local containers that violated network policy so far.
    ///
    /// # Errors
    /// When the counters cannot be read.
    pub async fn violations(&self) -> Result<Vec<PolicyViolation>, NetworkError> {
        let counts = self.reconciler.queries.send(Query::Violations).await?;
        let assignments = self.desired.borrow().assignments.clone();
        Ok(name_violations(&assignments, &counts))
    }

    /// The addresses on which this node serves the swarm's DNS zones, and an error message for each port that
    /// it cannot use.
    ///
    /// # Errors
    /// When the network has stopped.
    pub async fn zone_listeners(&self) -> Result<ZoneServerStatus, NetworkError> {
        self.request(ReconcilerRequest::ZoneListeners).await
    }

    /// Lets the ports close that have stayed open since an upgrade, and returns them.
    ///
    /// # Errors
    /// When the network has stopped, or the confirmation cannot be stored.
    pub async fn confirm_closures(&self, may_bypass_input: bool) -> Result<BTreeSet<String>, NetworkError> {
        let confirm = |reply| ReconcilerRequest::Confirm {
            may_bypass_input,
            reply,
        };
        Ok(self.request(confirm).await??)
    }

    /// How full the flow tables are.
    ///
    /// # Errors
    /// When the flow tables cannot be read.
    pub async fn flow_usage(&self) -> Result<FlowUsage, NetworkError> {
        cleanup::usage(&self.flows).await
    }

    /// Returns a receiver for batches of this node's connections. Reporting continues for as long as the
    /// receiver exists. `now` reads the node's clock.
    ///
    /// # Errors
    /// When the network has stopped, or the kernel refuses the programs that report packets.
    pub async fn flows(
        &self,
        now: impl Fn() -> Timestamp + Send + 'static,
    ) -> Result<broadcast::Receiver<Batch>, NetworkError> {
        self.flow_monitor.subscribe(now).await
    }

    /// Returns this node's recorded flows that are at most `age` old.
    ///
    /// # Errors
    /// When the network has stopped, or the disk delays the response.
    pub async fn flow_history(&self, age: Nanos) -> Result<FlowHistory, NetworkError> {
        match &self.recorder {
            Some(recorder) => recorder.read(age).await,
            None => Ok(FlowHistory {
                flows: Vec::new(),
                warnings: vec!["the setting flow-history is off".to_string()],
                ..FlowHistory::default()
            }),
        }
    }

    /// Creates the local Docker network for a swarm network, unless it exists. Returns the Engine's id of the
    /// local network. The work continues if the future is dropped, and [`Self::stop`] waits for it before it
    /// removes the local networks.
    ///
    /// # Errors
    /// When the Engine is down, or a local network overlaps this one (the error names it). See
    /// [`NetworkError::is_transient`].
    pub async fn ensure_local_network(&self, network: &NetworkAssignment) -> Result<String, NetworkError> {
        let (local_networks, network) = (self.local_networks.clone(), network.clone());
        let ensured = tokio::spawn(async move { local_networks.ensure(&network).await }).await;
        ensured.map_err(|_| NetworkError::Stopped)?
    }

    /// Removes the local Docker networks that no container uses and that the managers no longer assign to
    /// this node.
    ///
    /// # Errors
    /// When the Engine does not respond.
    pub async fn remove_unused_networks(&self) -> Result<(), NetworkError> {
        self.local_networks.remove_unused().await
    }

    /// Sends a request to the network reconciler, and waits for the response.
    async fn request<T>(
        &self,
        make_request: impl FnOnce(oneshot::Sender<T>) -> ReconcilerRequest,
    ) -> Result<T, NetworkError> {
        let (reply, response) = oneshot::channel();
        let sent = self.reconciler.requests.send(make_request(reply)).await;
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
            errors.extend(self.local_networks.remove_all().await.err());
        }
        if let Some(recorder) = &self.recorder
            && let Err(error) = recorder.save().await
        {
            tracing::warn!(error = %chain(&error), "cannot save the flow history");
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
        if let Some(address_reconciler) = self.probes.address_reconciler.lock().await.take() {
            address_reconciler.stop(remove).await;
        }
        let stop = |reply| ReconcilerRequest::Stop(StopRequest { remove, reply });
        let stopped = self.request(stop).await;
        // The next network needs the probes' port, even if a request still holds this handle.
        self.probes.probe.stop().await;
        errors.extend(stopped?);
        if let Some(dns) = self.dns.lock().await.take() {
            dns.stop().await;
        }
        if remove {
            let stopped = devices::stop_all_processes(&self.tunnel.run_dir).await;
            errors.extend(stopped.err().map(Into::into));
            errors.extend(self.tunnel.namespace.remove().err().map(Into::into));
            errors.extend(self.tunnel.keys.remove().err().map(Into::into));
        }
        // The network reconciler has responded to the stop request, so it has no work left.
        self.reconciler.task.abort();
        if errors.is_empty() {
            Ok(())
        } else {
            Err(NetworkError::Incomplete(errors))
        }
    }
}
