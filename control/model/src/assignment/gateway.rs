//! The assignments for nodes that run the HTTP gateway: routes, certificates and ACME challenges.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use prost::Message;

use crate::address::Address;
use crate::gateway::no_network_error;
use crate::id::{NetworkId, SecretOrConfigId, ServiceId, TaskId};
use crate::json::Labels;

/// The gateway's own service, whose labels are the gateway's settings.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct GatewayAssignment {
    #[prost(message, required, tag = "1")]
    pub service_id: ServiceId,
    #[prost(btree_map = "string, string", tag = "2")]
    pub labels: Labels,
    /// What each host name in the gateway's labels resolves to. See [`ExposedServiceAssignment::hosts`].
    #[prost(btree_map = "string, message", tag = "3")]
    pub hosts: BTreeMap<String, HostResolution>,
}

/// A service with labels for the gateway.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct ExposedServiceAssignment {
    #[prost(message, required, tag = "1")]
    pub service_id: ServiceId,
    #[prost(string, tag = "2")]
    pub name: String,
    /// The service's labels that the gateway reads.
    #[prost(btree_map = "string, string", tag = "3")]
    pub labels: Labels,
    /// The network on which the gateway reaches the service's tasks. Empty if the service has no route or no
    /// overlay network.
    #[prost(message, required, tag = "4")]
    pub network_id: NetworkId,
    /// The name of the service's stack. Empty if the service is not part of a stack.
    #[prost(string, tag = "5")]
    pub stack: String,
    /// What each host name in the labels resolves to, keyed by the lower-case name. Names outside the swarm
    /// are omitted.
    #[prost(btree_map = "string, message", tag = "6")]
    pub hosts: BTreeMap<String, HostResolution>,
    /// How to reach the tasks, if the service is on the network `host`.
    #[prost(message, optional, tag = "7")]
    pub on_host: Option<HostNetworkBackends>,
    /// The middleware names in `labels` that are bound to the service's own stack, because they were found
    /// there at some time. The gateway never looks up a bound name in other stacks.
    #[prost(string, repeated, tag = "8")]
    pub bound_middlewares: Vec<String>,
    /// Like `bound_middlewares`, but for the names of load balancers.
    #[prost(string, repeated, tag = "9")]
    pub bound_load_balancers: Vec<String>,
}

impl ExposedServiceAssignment {
    /// Why no gateway can reach the service, for users. Empty if the spec gives no reason.
    pub fn error(&self) -> String {
        match &self.on_host {
            Some(on_host) => on_host.error.clone(),
            None if self.network_id.is_empty() => no_network_error(&self.name),
            None => String::new(),
        }
    }
}

/// The services or containers that a host name in a label resolves to.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct HostResolution {
    /// The network on which the gateway reaches the services or containers with this name.
    #[prost(message, required, tag = "1")]
    pub network_id: NetworkId,
    /// The ids of the services or attachments with this name.
    #[prost(string, repeated, tag = "2")]
    pub ids: Vec<String>,
    /// The names of the services or containers in `ids`, for display.
    #[prost(string, tag = "3")]
    pub display_names: String,
    /// A user-facing explanation of why the name cannot be used. Empty if it can be used.
    #[prost(string, tag = "4")]
    pub error: String,
}

/// How the gateway reaches a service on the network `host`.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct HostNetworkBackends {
    /// The tasks that accept new requests.
    #[prost(message, repeated, tag = "1")]
    pub tasks: Vec<HostTask>,
    /// A user-facing explanation of why the gateway must not send requests to the tasks. Empty if it may send
    /// them.
    #[prost(string, tag = "2")]
    pub error: String,
}

#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct HostTask {
    #[prost(message, required, tag = "1")]
    pub task_id: TaskId,
    #[prost(uint32, tag = "2")]
    pub node_index: u32,
    /// The address of the task's node.
    #[prost(message, required, tag = "3")]
    pub address: Address,
    /// Whether the node's outage is at least [`crate::Outage::Confirmed`].
    #[prost(bool, tag = "4")]
    pub is_engine_down: bool,
}

/// A certificate with its key. Like secrets, it is never written to disk on a node.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
#[prost(prost_path = "crate::prost_shim")]
pub struct CertificateAssignment {
    #[prost(message, required, tag = "1")]
    pub id: SecretOrConfigId,
    #[prost(string, tag = "2")]
    pub name: String,
    /// The certificate chain and the private key.
    #[prost(bytes = "bytes", tag = "3")]
    pub pem: Bytes,
}

/// Leaves out the key, because debug output ends up in logs.
impl fmt::Debug for CertificateAssignment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "CertificateAssignment({}, {} bytes)",
            self.name,
            self.pem.len()
        )
    }
}

/// The gateway's response to an ACME challenge for a domain.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct ChallengeAssignment {
    #[prost(message, required, tag = "1")]
    pub id: SecretOrConfigId,
    #[prost(string, tag = "2")]
    pub domain: String,
    #[prost(string, tag = "3")]
    pub authorization: String,
}
