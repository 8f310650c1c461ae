//! The interface between the Docker API and its node. The API uses it to init, join, leave or unlock a swarm, and to get addresses for
//! standalone containers. `agent/src/daemon.rs` implements it, so the API needs no access to the network driver, the kernel or files.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use skep_manager::Manager;
use skep_manager::UnlockKey;
use skep_model::api::ingress::IngressStatus;
use skep_model::api::status::Status;
use skep_model::api::volumes::InventoryResponse;
use skep_model::restore::{ReconnectRequest, RestoreRequest};
use skep_model::{Availability, ClusterSpec, Flow, Items, Measure, NetworkItem};
use skep_orchestrator::network::zones::Answering;
use skep_orchestrator::sockets::Sockets;
use tokio::net::TcpStream;
use tokio::sync::broadcast;

/// What this node is in a swarm, seen from its API.
#[derive(Clone)]
pub enum Membership {
    /// In no swarm.
    Inactive,
    /// Joining goes on in the background.
    Pending {
        error: String,
    },
    /// What this node stored of a swarm is not whole, or a change of its membership was cut short.
    Broken {
        error: String,
    },
    /// What this manager stored is locked: it needs the unlock key.
    Locked {
        node_id: String,
    },
    Worker(Member),
    Manager(Member, Arc<Manager>),
}

/// Who this node is.
#[derive(Clone, Debug)]
pub struct Member {
    pub node_id: String,
    pub cluster_id: String,
    /// Routable address of this node, without port.
    pub address: String,
    /// `(node id, host:port)` of the managers as last known.
    pub managers: Vec<(String, String)>,
}

/// `POST /swarm/init`, as moby api/types/swarm InitRequest has it.
#[derive(Clone, Debug)]
pub struct InitRequest {
    pub listen_addr: String,
    pub advertise_addr: String,
    pub data_path_addr: String,
    /// 0 = 4789.
    pub data_path_port: u32,
    pub default_addr_pool: Vec<String>,
    /// 0 = 24.
    pub subnet_size: u32,
    pub availability: Availability,
    pub spec: ClusterSpec,
    /// A manager goes on as the only one of its swarm, with all that it knows.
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
    /// Only in a request: further source addresses, from the container's label `skep.network.sources`.
    pub sources: Option<String>,
}

/// A port of this node that leads to a container on an overlay network.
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
    pub attachment_id: String,
    /// Without prefix lengths.
    pub addresses: Addresses,
    pub network: NetworkItem,
    /// Id of the node-local twin network in the Engine; it exists when this is returned.
    pub engine_network_id: String,
}

#[async_trait]
pub trait NodeDaemon: Send + Sync + 'static {
    fn membership(&self) -> Membership;
    /// Waits until a node that starts knows what it is, and its manager runs if it is one. Not for long, and not when the
    /// start is long past.
    async fn started(&self);
    /// Waits until no init, join, leave or unlock of this node is under way.
    async fn settled(&self);
    /// Waits until this node's manager is another than `known`, or there is none any more.
    async fn manager_after(&self, known: Option<&Arc<Manager>>) -> Option<Arc<Manager>>;
    /// Whether this worker has kept what it stored as a manager, and could go on with it ([`skep_manager::state_dir::take_back`]).
    fn has_kept_store(&self) -> bool;
    /// Answers the node id.
    async fn init(&self, request: InitRequest) -> Result<String, ApiError>;
    async fn join(&self, request: JoinRequest) -> Result<(), ApiError>;
    async fn leave(&self, force: bool) -> Result<(), ApiError>;
    /// Opens what a locked manager stored; 401 for another key.
    async fn unlock(&self, key: UnlockKey) -> Result<(), ApiError>;
    /// Makes this node the only manager of the swarm in `backup`. Answers the manager's `host:port`.
    async fn restore(&self, request: RestoreRequest, backup: Bytes) -> Result<String, ApiError>;
    /// Tells this node where a manager is now. Answers the manager's `host:port`.
    async fn reconnect(&self, request: ReconnectRequest) -> Result<String, ApiError>;
    /// What is wrong with this node's network, for `docker info`.
    fn warnings(&self) -> Vec<String>;
    /// The items this node works by (also what a worker knows of its networks).
    fn items(&self) -> Arc<Items>;
    /// The ports that containers on overlays publish on this node, by the Engine's endpoint id.
    fn host_ports(&self) -> BTreeMap<String, Vec<HostPort>> {
        BTreeMap::new()
    }
    /// Engine network id -> swarm network id of every node-local twin network.
    fn twins(&self) -> Arc<BTreeMap<String, String>>;
    /// Reserves an address on an attachable network (id or name) for a container about to be created, and makes the
    /// twin network exist. `wished` is a fixed address or empty.
    async fn attach(
        &self,
        network: &str,
        names: Vec<String>,
        links: BTreeMap<String, String>,
        wished: &Addresses,
    ) -> Result<GrantedAttachment, ApiError>;
    /// Tells which container the reservation became.
    async fn attached(&self, attachment_id: &str, container_id: &str) -> Result<(), ApiError>;
    /// Gives a reservation back (the create failed).
    async fn detach(&self, attachment_id: &str) -> Result<(), ApiError>;
    /// Connects to a port inside the container of a task of this node.
    async fn dial(&self, container_id: &str, port: u16) -> Result<TcpStream, ApiError>;
    /// What containers get that mount Docker's socket.
    fn sockets(&self) -> Sockets;
    /// Refuses an unknown option in a `skep.http.*` label. Only a daemon that contains the gateway knows these options.
    fn check_route_label(&self, _key: &str) -> Result<(), String> {
        Ok(())
    }
    /// The health of this node, and on a manager that of the swarm.
    async fn status(&self) -> Status {
        Status::default()
    }
    /// The floating IPs, and the nodes that hold them.
    fn ingress(&self) -> IngressStatus {
        IngressStatus::default()
    }
    /// The resource usage of this node and its tasks.
    async fn measure(&self) -> Option<Measure> {
        None
    }
    /// Where this node serves the swarm's DNS zones. `None` if its network is not up.
    async fn dns_status(&self) -> Option<Answering> {
        None
    }
    /// Measures volumes and folders of this node. Commas separate the `names`.
    async fn inventory(&self, _names: &str) -> Option<InventoryResponse> {
        None
    }
    /// The body of `GET /skep/<path>`, which the `skep` command reads; `None` = no such page. Served at every API
    /// version and without one; nothing of it goes to the Engine.
    async fn page(&self, path: &str) -> Option<serde_json::Value>;
    /// Who talks to whom on this node, for as long as the receiver lives.
    async fn flows(&self) -> Result<broadcast::Receiver<Arc<Vec<Flow>>>, ApiError>;
    /// Does what `POST /skep/<path>` asks of this node, with what to answer; `None` = no such thing.
    async fn order(&self, path: &str) -> Option<Result<serde_json::Value, ApiError>>;
    /// Answers `POST /skep/backups`, which the commands for backups of volumes send to a manager.
    async fn backups(&self, _request: serde_json::Value) -> Result<serde_json::Value, ApiError> {
        Err(ApiError {
            status: 404,
            message: "page not found".to_string(),
        })
    }
}
