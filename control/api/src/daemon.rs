//! The interface between the Docker API and its node. The API uses it to init, join, leave or unlock a swarm,
//! and to get addresses for standalone containers. `agent/node/src/daemon.rs` implements it, so the API needs
//! no access to the network driver, the kernel or files.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use skep_manager::{Manager, UnlockKey};
use skep_model::api::dns::ZoneServerStatus;
use skep_model::api::ingress::{AddressUse, FloatingIpStatusList};
use skep_model::api::net::PathInfo;
use skep_model::api::status::Status;
use skep_model::api::volumes::InventoryResponse;
use skep_model::docker_socket::Sockets;
use skep_model::recovery_requests::{ReconnectRequest, RestoreRequest};
use skep_model::{
    Address, Assignments, AttachmentId, Availability, ClusterId, ClusterSpec, Flow, FlowHistory,
    InvalidValue, Nanos, NetworkAssignment, NetworkId, NodeId, NodeUsageStats, VolumeMarker,
};
use tokio::net::TcpStream;
use tokio::sync::broadcast;

use crate::core::dashboard_events::Route;

/// This node's swarm membership, as the API sees it.
#[derive(Clone)]
pub enum Membership {
    /// Not in a swarm.
    Inactive,
    /// A join is in progress in the background.
    Pending {
        error: String,
    },
    /// The stored swarm data is incomplete, or a membership change was interrupted.
    Broken {
        error: String,
    },
    /// This manager's stored data is locked, and needs the unlock key.
    Locked {
        node_id: NodeId,
    },
    Worker(Member),
    Manager(Member, Arc<Manager>),
}

/// This node's identity in the swarm.
#[derive(Clone, Debug)]
pub struct Member {
    pub node_id: NodeId,
    pub cluster_id: ClusterId,
    /// Routable address of this node, without port.
    pub address: String,
    /// The last known managers, as `(node id, host:port)`.
    pub managers: Vec<(String, String)>,
}

/// `POST /swarm/init`; see moby api/types/swarm InitRequest.
#[derive(Clone, Debug)]
pub struct InitRequest {
    pub listen_addr: String,
    pub advertise_addr: String,
    pub data_path_addr: String,
    /// The VXLAN port. 0 selects the default, 4789.
    pub data_path_port: u32,
    pub default_addr_pool: Vec<String>,
    /// The prefix length of new subnets. 0 selects the default, 24.
    pub subnet_size: u32,
    pub availability: Availability,
    pub spec: ClusterSpec,
    /// Makes this manager the only one of its swarm, and keeps its state.
    pub force_new_cluster: bool,
}

/// `POST /swarm/join`.
#[derive(Clone, Debug)]
pub struct JoinRequest {
    pub listen_addr: String,
    pub advertise_addr: String,
    pub data_path_addr: String,
    pub remote_addrs: Vec<String>,
    pub join_token: String,
    pub availability: Availability,
}

/// An HTTP status and the text of `{"message": ...}`.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    pub status: u16,
    pub message: String,
}

/// Addresses of one attachment, one for each address family; empty where there is none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses {
    pub v4: String,
    pub v6: String,
    /// The container's label `skep.network.sources`: additional source addresses that it may use. Always
    /// `None` in a granted attachment.
    pub sources: Option<String>,
    /// The container's name servers (`--dns`). Always empty in a granted attachment.
    pub name_servers: Vec<String>,
}

/// A port of this node that is mapped to a container on an overlay network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPort {
    /// `tcp` or `udp`.
    pub protocol: &'static str,
    pub host: std::net::SocketAddr,
    pub container_port: u16,
}

/// A new attachment of a plain container to a network.
#[derive(Clone, Debug)]
pub struct GrantedAttachment {
    pub attachment_id: AttachmentId,
    /// The assigned addresses, without prefix lengths.
    pub addresses: Addresses,
    pub network: NetworkAssignment,
    /// The Engine's id of the local network, which exists by the time this is returned.
    pub engine_network_id: String,
}

#[async_trait]
pub trait NodeDaemon: Send + Sync + 'static {
    fn membership(&self) -> Membership;
    /// Waits until a starting node knows whether it is in a swarm. On a manager node, also waits until the
    /// manager runs. The wait has a timeout, and is skipped once the node has been up for a while.
    async fn wait_started(&self);
    /// Waits until no init, join, leave or unlock is in progress on this node.
    async fn wait_idle(&self);
    /// Waits until the manager that runs on this node differs from `current`, because a manager has started
    /// or stopped. Returns the manager that now runs, or `None` if there is none.
    async fn wait_manager_change(&self, current: Option<&Arc<Manager>>) -> Option<Arc<Manager>>;
    /// Whether this worker still has the Raft store from its time as a manager, and could resume from it.
    fn has_retained_store(&self) -> bool;
    /// Creates a swarm, and returns this node's id.
    async fn init(&self, request: InitRequest) -> Result<String, ApiError>;
    async fn join(&self, request: JoinRequest) -> Result<(), ApiError>;
    async fn leave(&self, force: bool) -> Result<(), ApiError>;
    /// Unlocks a locked manager's data. Fails with 401 for a wrong key.
    async fn unlock(&self, key: UnlockKey) -> Result<(), ApiError>;
    /// Makes this node the only manager of the swarm in `backup`. Returns the manager's `host:port`.
    async fn restore(&self, request: RestoreRequest, backup: Bytes) -> Result<String, ApiError>;
    /// Gives this node the current address of a manager (`skep swarm reconnect`). Returns the manager's
    /// `host:port`.
    async fn reconnect(&self, request: ReconnectRequest) -> Result<String, ApiError>;
    /// The problems of this node's network, for `docker info`.
    fn warnings(&self) -> Vec<String>;
    /// This node's current assignments. A worker has no other information about its networks.
    fn assignments(&self) -> Arc<Assignments>;
    /// The ports that containers on overlays publish on this node, by the Engine's endpoint id.
    fn host_ports(&self) -> BTreeMap<String, Vec<HostPort>> {
        BTreeMap::new()
    }
    /// Maps the Engine id of each local network to its swarm network id.
    fn local_network_ids(&self) -> Arc<BTreeMap<String, NetworkId>>;
    /// Reserves an address on an attachable network (id or name) for a container about to be created, and
    /// ensures that the local network exists. `requested` holds static addresses, or is empty.
    async fn attach(
        &self,
        network: &str,
        names: Vec<String>,
        links: BTreeMap<String, String>,
        requested: &Addresses,
    ) -> Result<GrantedAttachment, ApiError>;
    /// Records which container owns an address that [`Self::attach`] has reserved.
    async fn confirm_attachment(
        &self,
        attachment_id: &AttachmentId,
        container_id: &str,
    ) -> Result<(), ApiError>;
    /// Releases a reserved address, for example if the container could not be created.
    async fn detach(&self, attachment_id: &AttachmentId) -> Result<(), ApiError>;
    /// Connects to a port inside the container of a task of this node.
    async fn dial(&self, container_id: &str, port: u16) -> Result<TcpStream, ApiError>;
    /// The socket paths that replace Docker's socket in containers that mount it.
    fn sockets(&self) -> Sockets;
    /// Refuses an unknown option in a `skep.http.*` label. Only an implementation that includes the gateway
    /// knows the valid options.
    fn check_route_label(&self, _key: &str) -> Result<(), InvalidValue> {
        Ok(())
    }
    /// Returns the health of this node. On a manager, includes the health of the swarm.
    async fn status(&self) -> Status {
        Status::default()
    }
    /// The floating IPs and their active nodes.
    fn floating_ips(&self) -> FloatingIpStatusList {
        FloatingIpStatusList::default()
    }
    /// The gateway's routes, by the name of their service. Empty if the gateway is off.
    fn routes(&self) -> BTreeMap<String, Vec<Route>> {
        BTreeMap::new()
    }
    /// Probes whether a host uses an address that is about to become a floating IP.
    async fn probe_address(&self, _address: Address, _interface: &str) -> Result<AddressUse, ApiError> {
        Ok(AddressUse::Unused)
    }
    /// The resource usage of this node and its tasks.
    async fn measure(&self) -> Option<NodeUsageStats> {
        None
    }
    /// Where this node serves the swarm's DNS zones. `None` if its network is not up.
    async fn dns_status(&self) -> Option<ZoneServerStatus> {
        None
    }
    /// Measures volumes and directories of this node. `names` is a comma-separated list.
    async fn inventory(&self, _names: &str) -> Option<InventoryResponse> {
        None
    }
    /// The marker of this node's volume, if the node is in a swarm and the volume has one.
    async fn volume_marker(&self, _name: &str) -> Option<VolumeMarker> {
        None
    }
    /// Tells the managers that a user has removed the volume that had this marker.
    async fn report_removed_volume(&self, _marker: VolumeMarker) -> Result<(), ApiError> {
        Ok(())
    }
    /// Asks the managers which of this node's volumes in `names` a service names.
    async fn filter_service_volumes(&self, _names: &[String]) -> Result<Vec<String>, ApiError> {
        Err(page_not_found())
    }
    /// Subscribes to this node's network flows, for as long as the receiver lives.
    async fn flows(&self) -> Result<broadcast::Receiver<Arc<Vec<Flow>>>, ApiError>;
    /// This node's recorded flows that are at most `age` old.
    async fn flow_history(&self, _age: Nanos) -> Result<FlowHistory, ApiError> {
        Err(page_not_found())
    }
    /// How packets go from this node to the others. `with_test` tests all paths first.
    async fn paths(&self, _with_test: bool) -> Result<Vec<PathInfo>, ApiError> {
        Err(page_not_found())
    }
    /// Handles a GET or POST request for which the API has no route, such as `GET /skep/net/drops`. `path`
    /// holds the decoded segments after `/skep/`. The response is encoded JSON.
    async fn respond(&self, _method: &str, _path: &[&str]) -> Result<Vec<u8>, ApiError> {
        Err(page_not_found())
    }
    /// Notifies the node that Docker is about to stop with all its containers.
    fn notify_docker_stop(&self) {}
    /// Handles `POST /skep/volume-backups`, which the volume backup commands send to a manager. The request
    /// and the response are encoded JSON. Their types are in `agent/volume/src/api/requests.rs`.
    async fn backups(&self, _request: Bytes) -> Result<Vec<u8>, ApiError> {
        Err(page_not_found())
    }
}

/// The error for a path that has no endpoint.
pub fn page_not_found() -> ApiError {
    ApiError {
        status: 404,
        message: "page not found".to_string(),
    }
}
