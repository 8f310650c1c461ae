//! Types for `skep net` and `skep swarm encrypt-all`.

use std::net::Ipv4Addr;

use serde::{Deserialize, Deserializer, Serialize};

/// The response to `GET /skep/net/drops`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Drops {
    pub drops: Vec<DropCount>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DropCount {
    pub reason: String,
    pub packets: u64,
    pub meaning: String,
}

/// The response to `GET /skep/net/flow-tables`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FlowTables {
    pub tables: Vec<FlowTable>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FlowTable {
    pub table: String,
    pub used: u64,
    pub limit: u32,
    /// The kernel memory that the flow table uses.
    pub bytes: u64,
    /// The number of new flows that found the table full, if the table counts them.
    pub overflows: Option<u64>,
}

/// The response to `GET /skep/net/tunnel`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Tunnel {
    pub up: bool,
    /// The tunnel's error. It is `null` if there is none, and omitted if this node is in no swarm.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "nullable")]
    pub error: Option<Option<String>>,
    /// This node's public keys in base64. There are two during a key rotation.
    pub keys: Vec<String>,
    pub peers: Vec<TunnelPeer>,
}

fn nullable<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Option<String>>, D::Error> {
    Option::deserialize(deserializer).map(Some)
}

#[derive(Debug, Serialize, Deserialize)]
pub struct TunnelPeer {
    pub hostname: String,
    pub address: String,
    /// The peer's address inside the tunnel.
    pub tunnel: Ipv4Addr,
}

/// The body of `POST /skep/swarm/direct`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetDirectPaths {
    pub on: bool,
}

/// The response to `GET /skep/swarm/direct` and `POST /skep/swarm/direct/test`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DirectPaths {
    pub on: bool,
    pub paths: Vec<PathInfo>,
    /// Names the nodes whose paths are missing.
    pub warnings: Vec<String>,
}

/// How packets go from one node to another. `GET /skep/node/paths` returns a list of these.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PathInfo {
    /// `from` and `to` are host names.
    pub from: String,
    pub to: String,
    /// The kinds of traffic, such as `IPv4, routing mesh`.
    pub traffic: String,
    /// Whether the packets go without VXLAN.
    pub direct: bool,
    pub reason: String,
}

/// The response to `POST /skep/net/rekey`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RekeyResponse {
    /// Whether this request started a key rotation.
    pub started: bool,
}

/// The body of `POST /skep/swarm/encrypt`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetEncryption {
    pub always: bool,
    #[serde(default)]
    pub allow_public: bool,
}

/// The response to `GET` and `POST /skep/swarm/encrypt`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Encryption {
    pub always: bool,
    pub allow_public: bool,
    /// The names of the unencrypted networks.
    pub unencrypted: Vec<String>,
}
