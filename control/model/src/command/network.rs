//! The commands that create and remove networks, and attach plain containers to them.

use std::collections::BTreeMap;

use prost::Message;

use crate::id::{AttachmentId, NetworkId, NodeId};
use crate::network_spec::NetworkSpec;

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct CreateNetwork {
    #[prost(message, required, tag = "1")]
    pub id: NetworkId,
    #[prost(message, required, tag = "2")]
    pub spec: NetworkSpec,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct RemoveNetwork {
    #[prost(message, required, tag = "1")]
    pub id: NetworkId,
}

/// Lets plain containers attach to an existing network.
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct MakeAttachable {
    #[prost(message, required, tag = "1")]
    pub id: NetworkId,
}

/// Attaches a plain container to a network. `apply` allocates the address, and returns it in
/// [`crate::Applied::address`].
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct CreateAttachment {
    #[prost(message, required, tag = "1")]
    pub id: AttachmentId,
    #[prost(message, required, tag = "2")]
    pub node_id: NodeId,
    /// The network's id or name.
    #[prost(string, tag = "3")]
    pub network: String,
    /// See `Attachment::names`.
    #[prost(string, repeated, tag = "4")]
    pub names: Vec<String>,
    /// The requested IPv4 address (`docker run --ip`), or empty.
    #[prost(string, tag = "5")]
    pub address: String,
    /// The requested IPv6 address (`docker run --ip6`), or empty.
    #[prost(string, tag = "6")]
    pub address_v6: String,
    /// The container's links (`--link NAME:ALIAS`), as a map from ALIAS to NAME. Only this container resolves
    /// the aliases.
    #[prost(btree_map = "string, string", tag = "7")]
    pub links: BTreeMap<String, String>,
    /// The container's label `skep.network.sources`.
    #[prost(string, optional, tag = "8")]
    pub sources: Option<String>,
    /// The container's name servers (`--dns`).
    #[prost(string, repeated, tag = "9")]
    pub name_servers: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct UpdateAttachment {
    #[prost(message, required, tag = "1")]
    pub id: AttachmentId,
    #[prost(message, required, tag = "2")]
    pub node_id: NodeId,
    #[prost(string, optional, tag = "3")]
    pub container_id: Option<String>,
    #[prost(bool, tag = "4")]
    pub remove: bool,
    /// See `Attachment::stopped`.
    #[prost(bool, optional, tag = "5")]
    pub stopped: Option<bool>,
    /// The container's new name (`docker rename`).
    #[prost(string, optional, tag = "6")]
    pub container_name: Option<String>,
}
