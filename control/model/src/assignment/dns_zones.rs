//! The assignments for the DNS zones that nodes serve to clients outside the swarm.

use prost::Message;

use crate::id::ServiceId;
use crate::json::Labels;
use crate::spec::PortConfig;

/// A DNS zone that every node serves.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ZoneAssignment {
    /// The zone's name in lower case, without a trailing dot.
    #[prost(string, tag = "1")]
    pub name: String,
}

/// What a node needs to serve a service's records in the DNS zones, in addition to the service's
/// [`crate::PublishedServiceAssignment`].
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct ServiceDnsAssignment {
    #[prost(message, required, tag = "1")]
    pub service_id: ServiceId,
    /// The service's names in each zone.
    #[prost(string, repeated, tag = "2")]
    pub names: Vec<String>,
    /// The ports that are published in host mode. Only nodes with a task serve these ports.
    #[prost(message, repeated, tag = "3")]
    pub host_ports: Vec<PortConfig>,
    /// Indexes of the nodes that run a task of the service.
    #[prost(uint32, repeated, tag = "4")]
    pub nodes: Vec<u32>,
    #[prost(bool, tag = "5")]
    pub is_gateway: bool,
    /// The labels that decide which hosts the gateway serves: a service's routes, or the gateway's settings.
    #[prost(btree_map = "string, string", tag = "6")]
    pub labels: Labels,
}
