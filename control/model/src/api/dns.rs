//! Types for `skep dns zone`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The response to `GET /skep/dns/zones`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ZoneList {
    pub zones: BTreeSet<String>,
    pub nodes: Vec<ZoneServer>,
}

/// A node's status as a DNS server: the addresses on which it serves the zones, and why it cannot use other
/// addresses.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ZoneServer {
    pub node: String,
    pub addresses: Vec<IpAddr>,
    pub problems: Vec<String>,
}

/// The body of `POST /skep/dns/zones`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddZone {
    pub name: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ZoneAdded {
    pub zone: String,
    /// The nodes that could not report whether port 53 is free, each with the reason.
    pub unchecked_nodes: Vec<String>,
}

/// The response to `DELETE /skep/dns/zones/NAME`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ZoneRemoved {
    pub zone: String,
}

/// A node's report on where it serves DNS for the zones, and where it cannot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneServerStatus {
    /// The addresses on which the node currently serves the zones.
    pub addresses: Vec<IpAddr>,
    /// The reasons why the node cannot serve on other addresses, such as "port 53/udp of 192.0.2.1 is taken
    /// by dnsmasq (pid 812)".
    pub errors: Vec<String>,
}
