//! The requests that `skep migrate` sends to each host, and their responses. `connection.rs` sends them, and
//! `request_handler.rs` handles them. All hosts run the same version, so this format may change freely.
//! Requests and responses contain secrets, and are never logged.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use skep_model::{NodeId, ServiceId};
use skep_network::port_forwarding::core::table::ForwardingTable;

/// Marks a line that holds a response. All other lines are for the user.
pub const RESPONSE_PREFIX: &str = "skep-response: ";

/// A request to one host of the migration. Every request is idempotent. Bytes are base64-encoded.
#[derive(Clone, Serialize, Deserialize)]
pub enum HostRequest {
    /// Returns the version of Skep.
    Version,
    /// Returns [`HostStatus`].
    Status,
    /// Fails if the host cannot be migrated. Returns the host's rules in `DOCKER-USER`.
    Check {
        address: IpAddr,
    },
    /// Returns the host's rules in `DOCKER-USER`.
    Firewall,
    /// Listens for probes on the UDP ports of encrypted networks. Returns the host's data path address.
    OpenTunnelPorts {
        address: IpAddr,
    },
    /// Sends a probe that names `sender` to each target.
    SendProbes {
        sender: NodeId,
        targets: Vec<SocketAddr>,
    },
    /// Returns the sender and the port of each probe that has arrived since `OpenTunnelPorts`.
    ReceivedProbes,
    CloseTunnelPorts,
    /// Returns the data for estimating the downtime of the host's containers.
    Measure,
    /// Returns the host's task containers and volumes.
    Inventory,
    /// Protects the host's volumes, and these images, from pruning. Returns the same as `Inventory`.
    Hold(BTreeSet<String>),
    Release,
    /// Backs up the `swarm` directory if the host is a manager of Docker Swarm.
    SaveFiles,
    RemoveSavedFiles,
    /// Starts Docker and the agent, which an interrupted command may have stopped.
    StartServices,
    /// Sets the port forwarding table. Returns warnings.
    ForwardPorts {
        table: ForwardingTable,
        own: Ipv4Addr,
    },
    StopForwarding,
    /// Sends a Docker API request to one of the two swarms. With the method `Get`, returns the response's
    /// JSON.
    Api {
        to: Swarm,
        method: Method,
        path: String,
        body: Option<Value>,
    },
    /// Returns the encoded state of Skep's swarm.
    State,
    /// Proposes the encoded import commands to Skep's swarm.
    Import(Vec<String>),
    /// Makes the host the only voter of its Docker swarm.
    ForceNewCluster {
        address: IpAddr,
    },
    LeaveDocker,
    /// Creates Skep's swarm from an encoded state, as the node `node_id`.
    CreateSwarm {
        state: String,
        node_id: NodeId,
        address: IpAddr,
    },
    Join {
        token: String,
        manager: String,
        address: IpAddr,
    },
    /// Fails if the host cannot return to Docker Swarm.
    CheckReturn,
    ReturnToDocker,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum Method {
    Get,
    Post,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Swarm {
    Docker,
    Skep,
}

#[derive(Serialize, Deserialize)]
pub struct HostStatus {
    /// The swarm that the host is in, or `None` if it is in neither.
    pub swarm: Option<Swarm>,
    /// The node's state if it does not work, such as `pending` or `locked`. Otherwise empty.
    pub error_state: String,
    pub node_id: NodeId,
    pub is_manager: bool,
    /// The host is in Docker Swarm, and would start as a manager of that swarm.
    pub has_manager_certificate: bool,
    /// The ids of the services that have a running container on the host.
    pub running: BTreeSet<ServiceId>,
}

impl HostStatus {
    pub fn is_active_in(&self, swarm: Swarm) -> bool {
        self.swarm == Some(swarm) && self.error_state.is_empty()
    }
}
