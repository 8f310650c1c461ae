//! The assignments that describe a node's networks, and the services, endpoints and plain containers on them.

use std::collections::BTreeMap;

use prost::Message;

use crate::address::Address;
use crate::id::{AttachmentId, NetworkId, ServiceId};
use crate::json::Labels;
use crate::network_spec::IpamConfig;
use crate::object::{Network, NetworkAttachment};
use crate::policy::WorkloadAssignment;
use crate::time::Timestamp;

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct NetworkAssignment {
    #[prost(message, required, tag = "1")]
    pub network_id: NetworkId,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(uint32, tag = "3")]
    pub vni: u32,
    #[prost(message, repeated, tag = "4")]
    pub ipam: Vec<IpamConfig>,
    #[prost(bool, tag = "5")]
    pub internal: bool,
    #[prost(bool, tag = "6")]
    pub attachable: bool,
    #[prost(bool, tag = "7")]
    pub ingress: bool,
    #[prost(btree_map = "string, string", tag = "8")]
    pub options: Labels,
    #[prost(btree_map = "string, string", tag = "9")]
    pub labels: Labels,
    /// Whether the network's traffic between nodes must go through WireGuard. It is never sent unencrypted.
    #[prost(bool, tag = "10")]
    pub encrypted: bool,
    #[prost(int64, tag = "11")]
    pub created_at: Timestamp,
    #[prost(btree_map = "string, string", tag = "12")]
    pub ipam_options: Labels,
    /// The driver of a node-local network. Empty for an overlay network.
    #[prost(string, tag = "13")]
    pub driver: String,
    /// The name of the node's configuration network (`--config-from`). Empty if there is none.
    #[prost(string, tag = "14")]
    pub config_from: String,
}

impl NetworkAssignment {
    pub fn new(network: &Network, encrypted: bool) -> NetworkAssignment {
        let spec = &network.spec;
        let is_node_local = spec.is_node_local();
        NetworkAssignment {
            network_id: network.id.clone(),
            name: spec.name.clone(),
            vni: network.vni,
            // The swarm allocates no subnets for a node-local network, so use those that the user requested.
            ipam: match is_node_local {
                true => spec.subnets().to_vec(),
                false => network.ipam.clone(),
            },
            internal: spec.internal,
            attachable: spec.attachable,
            ingress: spec.ingress,
            options: spec.options.clone(),
            labels: spec.labels.clone(),
            encrypted,
            created_at: network.meta.created_at,
            ipam_options: spec
                .ipam
                .as_ref()
                .map(|ipam| ipam.options.clone())
                .unwrap_or_default(),
            driver: match is_node_local {
                true => spec.driver.clone(),
                false => String::new(),
            },
            config_from: spec.config_from.network.clone(),
        }
    }

    /// See [`crate::NetworkSpec::is_node_local`].
    pub fn is_node_local(&self) -> bool {
        !self.driver.is_empty()
    }
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct ServiceAssignment {
    #[prost(message, required, tag = "1")]
    pub service_id: ServiceId,
    #[prost(message, required, tag = "2")]
    pub network_id: NetworkId,
    #[prost(string, tag = "3")]
    pub name: String,
    /// The virtual IPs, one for each address family. Empty in dnsrr mode.
    #[prost(message, repeated, tag = "4")]
    pub vips: Vec<Address>,
    /// Aliases of the service on this network. An alias resolves like the service's name.
    #[prost(string, repeated, tag = "5")]
    pub aliases: Vec<String>,
    #[prost(message, optional, tag = "6")]
    pub workload: Option<WorkloadAssignment>,
    /// Whether the virtual IPs prefer tasks on the caller's node (`skep.network.prefer-local`).
    #[prost(bool, tag = "7")]
    pub prefers_local: bool,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct EndpointAssignment {
    /// The id of the task or attachment.
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, required, tag = "2")]
    pub network_id: NetworkId,
    /// The id of the task's service. Empty for an attachment.
    #[prost(message, required, tag = "3")]
    pub service_id: ServiceId,
    /// The endpoint's addresses, one for each address family.
    #[prost(message, repeated, tag = "4")]
    pub addresses: Vec<Address>,
    #[prost(uint32, tag = "5")]
    pub node_index: u32,
    /// Names of the container itself (container name, short id, host name, an attachment's aliases).
    #[prost(string, repeated, tag = "6")]
    pub names: Vec<String>,
    /// Whether the endpoint is draining: it stays reachable at its address, but is removed from virtual IPs
    /// and DNS.
    #[prost(bool, tag = "7")]
    pub draining: bool,
    /// Whether the node's outage is at least [`crate::Outage::Confirmed`].
    #[prost(bool, tag = "11")]
    pub is_engine_down: bool,
    /// Whether the task's names resolve in DNS even though `draining` is set. Used for a starting task, which
    /// may not be listening yet.
    #[prost(bool, tag = "8")]
    pub resolves_early: bool,
    /// The networks for which the container acts as a router (`skep.network.sources`).
    #[prost(message, repeated, tag = "9")]
    pub sources: Vec<Address>,
    /// The endpoint's owner, for network policy. `None` if the task's service was removed.
    #[prost(message, optional, tag = "10")]
    pub workload: Option<WorkloadAssignment>,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct AttachmentAssignment {
    #[prost(message, required, tag = "1")]
    pub id: AttachmentId,
    #[prost(message, required, tag = "2")]
    pub network: NetworkAttachment,
    #[prost(string, tag = "3")]
    pub container_id: String,
    /// The container's links (`--link NAME:ALIAS`), as a map from ALIAS to NAME. Only this container resolves
    /// the aliases.
    #[prost(btree_map = "string, string", tag = "4")]
    pub links: BTreeMap<String, String>,
    /// See [`crate::Attachment::stopped`].
    #[prost(bool, tag = "5")]
    pub stopped: bool,
    /// The first of [`crate::Attachment::names`].
    #[prost(string, tag = "6")]
    pub container_name: String,
    /// The container's name servers (`--dns`).
    #[prost(string, repeated, tag = "7")]
    pub name_servers: Vec<String>,
}
