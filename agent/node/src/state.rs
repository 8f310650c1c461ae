//! The state that the parts of the agent share. [`AgentContext`] always exists. [`MemberChannels`] exists
//! while the node is in a swarm. This file starts no tasks.

use std::path::PathBuf;
use std::sync::Arc;

use skep_api::InboundTunnel;
use skep_dashboard::controller;
use skep_docker::engine::Engine;
use skep_docker::gateway_files::GatewayFiles;
use skep_docker::task_files::TaskFiles;
use skep_ebpf_loader::Hook;
use skep_host::core::nat_addresses::Nat;
use skep_host::docker_socket;
use skep_host::options::MeshFirewall;
use skep_manager::{Clock, Credentials, Identity, Manager, NodeClient, TunnelRequest};
use skep_model::api::setting::Setting;
use skep_model::desired_state::{DesiredState, Statuses};
use skep_model::docker_socket::Sockets;
use skep_model::{ClusterId, Managers, NodeDescription, NodeId};
use skep_monitoring::HostContext;
use skep_network::{Driver, Network, NetworkCleanup};
use tokio::sync::{broadcast, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::core::self_report::{Component, SelfReport};

/// The agent's state that exists whether or not the node is in a swarm.
#[derive(Clone, Debug)]
pub struct AgentContext {
    pub state_dir: PathBuf,
    pub files: TaskFiles,
    pub pin_dir: PathBuf,
    /// How eBPF programs are attached to interfaces.
    pub hook: Hook,
    /// The host's memory, in bytes.
    pub memory: u64,
    /// Skep's API socket.
    pub socket: PathBuf,
    pub engine: Engine,
    /// Reverse tunnel connections from managers to this node's API.
    pub reverse_tunnels: mpsc::Sender<InboundTunnel>,
    /// The files that the gateway's container mounts.
    pub gateway: GatewayFiles,
    pub driver: Driver,
    /// Whether this node has an eBPF data plane. It is false only in the simulation, whose hosts have no
    /// kernel of their own. Their containers get no networks.
    pub has_data_plane: bool,
    /// Whether packets between nodes may bypass the network stack.
    pub fast_path: bool,
    /// Whether new connections to the routing mesh pass the host's firewall.
    pub mesh_firewall: MeshFirewall,
    /// Whether the node keeps a history of flows.
    pub flow_history: bool,
    /// The max number of established connections, if the user has set it.
    pub max_connections: Option<u32>,
    /// The program that moves floating IPs through a cloud provider's API.
    pub floating_ip_hook: Option<PathBuf>,
    /// The newest feature level that this agent supports.
    pub newest_level: u32,
    /// The settings that the agent was started with.
    pub settings: Arc<[Setting]>,
    pub clock: Clock,
    /// Whether this node serves the dashboard.
    pub ui: watch::Sender<controller::DashboardStatus>,
}

impl AgentContext {
    /// The directory that holds the network namespace of encrypted networks, and the sockets of their
    /// devices.
    pub(crate) fn run_dir(&self) -> PathBuf {
        self.socket.parent().map(PathBuf::from).unwrap_or_default()
    }

    /// The part of this context that monitoring uses.
    pub fn host_context(&self) -> HostContext {
        HostContext {
            state_dir: self.state_dir.clone(),
            engine: self.engine.clone(),
            clock: self.clock.clone(),
        }
    }

    /// The sockets that a container gets when it mounts Docker's socket.
    pub fn sockets(&self) -> Sockets {
        docker_socket::for_containers(&self.socket, self.engine.socket())
    }

    /// Returns a handle that removes what a stopped network has left behind.
    pub fn network_cleanup(&self) -> NetworkCleanup {
        NetworkCleanup {
            driver: self.driver.clone(),
            engine: self.engine.clone(),
            state_dir: self.state_dir.clone(),
            run_dir: self.run_dir(),
            pin_dir: self.pin_dir.clone(),
        }
    }
}

/// All channels of one membership, and the node's addresses. `Member` and the daemon hold this struct. Each
/// async task gets only the channels that it uses: a receiver to read, or a sender to write.
///
/// The channels stay open while a clone exists, even after the membership has ended. Code outside of the
/// membership's tasks must therefore wait with [`MemberChannels::wait_for`].
#[derive(Clone)]
pub struct MemberChannels {
    pub node_id: NodeId,
    pub cluster_id: ClusterId,
    /// Routable address of this node, without port.
    pub address: String,
    /// The address for overlay traffic. If it is empty, `address` is used.
    pub data_path_address: String,
    /// The `host:port` of this node's manager, if the node is or becomes one.
    pub advertise: String,
    /// Set if the data path address is behind one-to-one NAT.
    pub nat: Option<Nat>,
    /// See [`AgentContext::has_data_plane`].
    pub has_data_plane: bool,
    pub credentials: Credentials,
    pub client: Arc<NodeClient>,
    /// The node's certificate. Written by `member/role.rs`.
    pub identity: watch::Sender<Identity>,
    /// The node's own manager, while it has one. Written by `member/role.rs`.
    pub manager: watch::Sender<Option<Arc<Manager>>>,
    /// The node's progress towards its assigned role. Written by `member/role.rs`.
    pub role_status: watch::Sender<RoleStatus>,
    /// The managers' addresses. Written by the session, and by [`add_manager`].
    pub managers: watch::Sender<Managers>,
    /// The node's assignments. Written by the session.
    pub desired: watch::Sender<DesiredState>,
    /// The state of the session with a manager. Written by the session.
    pub session_status: watch::Sender<SessionStatus>,
    /// The status of each task on this node. Written by the reconciler.
    pub statuses: watch::Sender<Statuses>,
    /// The Docker Engine's description of this node. The reconciler writes it whenever it connects to the
    /// Engine, and `member/engine_description.rs` writes it too.
    pub description: watch::Sender<Option<NodeDescription>>,
    /// The running network. Written once, by `member/network.rs`.
    pub network: watch::Sender<Option<Arc<Network>>>,
    /// Raft index of the assignments that the network has applied, or 0 if none yet. Written by
    /// `member/network.rs`.
    pub applied: watch::Sender<u64>,
    /// The node's facts and problems. Every task writes its own, through a [`SelfReporter`].
    pub self_report: watch::Sender<SelfReport>,
    /// Requests to open a reverse tunnel to a manager, which relays a volume move or replication. Written by
    /// the session. If the queue is full, the oldest request is dropped, and the node that sends the volume
    /// connects again.
    pub relays: broadcast::Sender<TunnelRequest>,
    /// Cancelled when the membership ends.
    pub shutdown: CancellationToken,
    /// Tracks the writes to the state directory that are in progress. A node that leaves its swarm waits for
    /// them before it empties the directory.
    pub writes: TaskTracker,
}

impl MemberChannels {
    /// Records that the node is behind NAT. The addresses must be set already.
    pub fn set_nat(&mut self, nat: Nat) {
        self.nat = Some(nat);
        self.credentials.local_manager = nat
            .local_manager(&self.advertise)
            .map(|local| (self.advertise.clone(), local.to_string()));
        self.client = Arc::new(NodeClient::new(self.credentials.clone()));
        self.reporter()
            .update(|self_report| self_report.local_address = nat.local.to_string());
    }

    /// Creates empty channels, without addresses.
    pub fn new(identity: Identity, managers: Managers, clock: Clock) -> MemberChannels {
        let node_id = identity.node_id.clone();
        let cluster_id = identity.cluster_id.clone();
        let identity = watch::Sender::new(identity);
        let managers = watch::Sender::new(managers);
        let credentials = Credentials {
            identity: identity.subscribe(),
            local_manager: None,
            managers: managers.subscribe(),
            clock,
        };
        MemberChannels {
            desired: watch::Sender::new(DesiredState {
                node_id: node_id.clone(),
                ..DesiredState::default()
            }),
            node_id,
            cluster_id,
            address: String::new(),
            data_path_address: String::new(),
            advertise: String::new(),
            nat: None,
            has_data_plane: true,
            client: Arc::new(NodeClient::new(credentials.clone())),
            credentials,
            identity,
            manager: watch::Sender::default(),
            role_status: watch::Sender::default(),
            managers,
            session_status: watch::Sender::default(),
            statuses: watch::Sender::default(),
            description: watch::Sender::default(),
            network: watch::Sender::default(),
            applied: watch::Sender::default(),
            self_report: watch::Sender::default(),
            relays: broadcast::Sender::new(16),
            shutdown: CancellationToken::new(),
            writes: TaskTracker::new(),
        }
    }

    /// The channels that monitoring reads.
    pub fn node_context(&self) -> skep_monitoring::NodeContext {
        skep_monitoring::NodeContext {
            node_id: self.node_id.clone(),
            address: self.address.clone(),
            data_path_address: self.data_path_address.clone(),
            identity: self.identity.subscribe(),
            manager: self.manager.subscribe(),
            desired: self.desired.subscribe(),
            statuses: self.statuses.subscribe(),
            network: self.network.subscribe(),
        }
    }

    /// This node's manager, if one is running.
    pub fn manager(&self) -> Option<Arc<Manager>> {
        self.manager.borrow().clone()
    }

    /// The network of this node, once it is up.
    pub fn network(&self) -> Option<Arc<Network>> {
        self.network.borrow().clone()
    }

    /// Waits until the value of `channel` satisfies `predicate`. Returns `None` if the membership ends first.
    pub async fn wait_for<T: Clone>(
        &self,
        channel: &watch::Sender<T>,
        predicate: impl FnMut(&T) -> bool,
    ) -> Option<T> {
        let mut channel = channel.subscribe();
        let matched = async { channel.wait_for(predicate).await.ok().map(|value| value.clone()) };
        self.shutdown.run_until_cancelled(matched).await.flatten()
    }

    pub fn reporter(&self) -> SelfReporter {
        SelfReporter(self.self_report.clone())
    }

    pub fn problem(&self, component: Component) -> Option<String> {
        self.reporter().problem(component)
    }
}

/// Gives the session and this node's manager one more `host:port` to try. The address is kept until the
/// managers send their own list.
pub fn add_manager(managers: &watch::Sender<Managers>, own_manager: Option<&Manager>, address: &str) {
    if let Some(manager) = own_manager {
        manager.add_peer_hint(address);
    }
    managers.send_if_modified(|managers| {
        let is_new = !managers.addresses.iter().any(|known| known == address);
        if is_new {
            managers.addresses.push(address.to_string());
        }
        is_new
    });
}

/// Records facts and problems in the node's self-report, which the session sends to the leader.
#[derive(Clone)]
pub struct SelfReporter(watch::Sender<SelfReport>);

impl SelfReporter {
    /// Updates the self-report, and returns whether it changed.
    pub fn update(&self, change: impl FnOnce(&mut SelfReport)) -> bool {
        self.0.send_if_modified(|self_report| {
            let before = self_report.clone();
            change(self_report);
            *self_report != before
        })
    }

    /// Sets a component's problem, or clears it with `None`. Returns whether that changed anything.
    pub fn set_problem(&self, component: Component, text: Option<String>) -> bool {
        self.update(|self_report| self_report.set_problems(component, text))
    }

    pub fn problem(&self, component: Component) -> Option<String> {
        self.0.borrow().problem(component).cloned()
    }

    pub fn subscribe(&self) -> watch::Receiver<SelfReport> {
        self.0.subscribe()
    }
}

/// The node's progress towards the role that the swarm has assigned to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoleStatus {
    /// The node was a manager when its agent stopped, and that manager has not restarted yet.
    pub is_starting: bool,
    /// The last error, or empty.
    pub error: String,
}

/// The state of the session with a manager, for `skep status`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionStatus {
    /// The `host:port` of the connected manager.
    pub manager: Option<String>,
    pub last_error: String,
    /// Whether a manager has refused the session because this node was removed from the swarm.
    pub is_removed: bool,
}

#[cfg(test)]
impl MemberChannels {
    /// The channels of the worker `n1`, which has no certificate and knows no manager.
    pub fn for_tests() -> MemberChannels {
        let identity = Identity {
            node_id: "n1".into(),
            cluster_id: "c1".into(),
            role: skep_model::Role::Worker,
            raft_id: 0,
            cert_pem: String::new(),
            key_pem: String::new(),
            root_pem: String::new(),
        };
        MemberChannels::new(identity, Managers::default(), Clock::default())
    }
}
