//! The record of a network, and the attachments of tasks and plain containers to it.

use std::collections::BTreeMap;

use prost::Message;

use super::Meta;
use crate::address::Address;
use crate::id::{AttachmentId, NetworkId, NodeId};
use crate::network_spec::{IpamConfig, NetworkSpec};

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct Network {
    #[prost(message, required, tag = "1")]
    pub id: NetworkId,
    #[prost(message, required, tag = "2")]
    pub meta: Meta,
    #[prost(message, required, tag = "3")]
    pub spec: NetworkSpec,
    #[prost(uint32, tag = "4")]
    pub vni: u32,
    /// The allocated subnets, each with its gateway.
    #[prost(message, repeated, tag = "5")]
    pub ipam: Vec<IpamConfig>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct NetworkAttachment {
    #[prost(message, required, tag = "1")]
    pub network_id: NetworkId,
    /// The addresses, one for each address family of the network. IPv4 comes first.
    #[prost(message, repeated, tag = "2")]
    pub addresses: Vec<Address>,
    #[prost(string, repeated, tag = "3")]
    pub aliases: Vec<String>,
}

/// The attachment of a plain container (`docker run --network`) to an attachable network. It lasts until the
/// container is removed.
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct Attachment {
    #[prost(message, required, tag = "1")]
    pub id: AttachmentId,
    #[prost(message, required, tag = "2")]
    pub meta: Meta,
    #[prost(message, required, tag = "3")]
    pub node_id: NodeId,
    #[prost(message, required, tag = "4")]
    pub network: NetworkAttachment,
    /// The container's id in the Docker Engine. Empty at first, because the address is reserved before the
    /// container is created.
    #[prost(string, tag = "5")]
    pub container_id: String,
    /// The container's name, followed by its host name and aliases. They resolve on the network. If the Engine
    /// chooses the name, it is empty until the node reports it.
    #[prost(string, repeated, tag = "6")]
    pub names: Vec<String>,
    /// Maps each alias of `--link NAME:ALIAS` to its name. Only this container resolves the aliases.
    #[prost(btree_map = "string, string", tag = "7")]
    pub links: BTreeMap<String, String>,
    /// Whether the container has stopped. A stopped container keeps its address, but its names do not
    /// resolve.
    #[prost(bool, tag = "8")]
    pub stopped: bool,
    /// The networks for which the container acts as a router (`skep.network.sources`).
    #[prost(message, repeated, tag = "9")]
    pub sources: Vec<Address>,
    /// The container's name servers (`--dns`).
    #[prost(string, repeated, tag = "10")]
    pub name_servers: Vec<String>,
}

impl Attachment {
    /// Returns [`Self::names`] without a name that is still unknown.
    pub fn known_names(&self) -> impl Iterator<Item = &String> {
        self.names.iter().filter(|name| !name.is_empty())
    }
}
