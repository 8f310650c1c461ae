//! Types for `skep floating-ip` and `skep ingress`. Nodes and services appear by name, and times are in RFC
//! 3339.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::id::FloatingIpId;

/// The response to `GET /skep/node/floating-ips`: the floating IPs, as this node's failure detector sees
/// them.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FloatingIpStatusList {
    pub addresses: Vec<FloatingIpStatus>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FloatingIpStatus {
    /// The floating IP in CIDR notation.
    pub address: String,
    pub active_node: Option<String>,
    pub since: Option<String>,
    pub reason: Option<String>,
    pub previous: Option<String>,
    pub interface: String,
    pub owners: Vec<String>,
    pub epoch: u64,
    /// The address's state at the cloud provider. `None` if none of the nodes that may hold the address runs
    /// with `--floating-ip-hook`.
    pub provider: Option<ProviderInfo>,
}

impl FloatingIpStatus {
    /// The address without its prefix length.
    pub fn ip(&self) -> &str {
        self.address.split_once('/').map_or(&self.address, |(ip, _)| ip)
    }
}

/// The cloud provider's view of a floating IP.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProviderInfo {
    pub state: HookState,
    pub detail: String,
}

/// How far the `--floating-ip-hook` of the active node has got with a floating IP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HookState {
    /// The active node has no hook, but other nodes have one.
    NoHook,
    Moving,
    Assigned,
    Failed,
    /// The hook has not reported yet. A state of a newer agent is read as this one.
    #[default]
    #[serde(other)]
    Checking,
}

impl fmt::Display for HookState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// An entry of `GET /skep/floating-ips`: a floating IP, as the managers store it.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FloatingIpInfo {
    pub id: FloatingIpId,
    /// The floating IP in CIDR notation.
    pub address: String,
    pub interface: String,
    pub constraints: Vec<String>,
    pub allow_minority: bool,
    pub index: u32,
    pub epoch: u64,
    /// The nodes that may hold the address, in order of preference.
    pub owners: Vec<String>,
    pub observers: Vec<String>,
    /// The node to which a user moved the address. Empty if the managers choose.
    pub moved_to: String,
    /// The services that use this address as their dedicated floating IP.
    pub services: Vec<String>,
    pub created_at: String,
    pub updated_at: String,
}

/// The response to `POST /skep/ingress/confirm`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Confirmed {
    /// The ports that have waited for the confirmation, such as `80/tcp`.
    pub ports: Vec<String>,
}

/// The body of `POST /skep/floating-ips`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddFloatingIpRequest {
    /// The floating IP in CIDR notation.
    pub address: String,
    #[serde(default)]
    pub interface: String,
    #[serde(default)]
    pub constraints: Vec<String>,
    /// Whether a node may hold the address without a majority of the observers.
    #[serde(default)]
    pub allow_minority: bool,
    /// Whether to add the address without probing whether another host uses it.
    #[serde(default)]
    pub force: bool,
}

/// The result of probing an address before it becomes a floating IP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AddressUse {
    Unused,
    /// Holds a description of the host that has the address.
    UsedBy(String),
    /// Holds the reason why this node cannot probe the address.
    Unknown(String),
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FloatingIpAdded {
    pub id: FloatingIpId,
    pub address: Option<String>,
    pub warnings: Vec<String>,
}

/// The body of `POST /skep/floating-ips/ADDRESS/update`. An absent field changes nothing.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct UpdateFloatingIpRequest {
    pub allow_minority: Option<bool>,
    /// Whether to stop probing for the hosts that were lost before a recovery of the swarm.
    pub end_recovery: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct FloatingIpUpdated {
    /// The floating IP, without its prefix length.
    pub address: String,
    pub warnings: Vec<String>,
}

/// The body of `POST /skep/floating-ips/ADDRESS/move`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MoveFloatingIpRequest {
    /// The id or name of a node.
    pub node: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct FloatingIpMoved {
    /// The floating IP, without its prefix length.
    pub address: String,
    pub node: String,
}

/// The body of `POST /skep/ingress/allow`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetAllowList {
    /// The allowed clients, in the syntax of the label `skep.ingress.allow`.
    pub allow: String,
}

/// The response to `GET` and `POST /skep/ingress/allow`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AllowLists {
    /// The client networks that may connect by default.
    pub allow: Vec<String>,
    /// The services that override the default.
    pub services: Vec<ServiceAllowList>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceAllowList {
    pub service: String,
    pub allow: Vec<String>,
}

/// The body of `POST /skep/ingress/deny`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddBans {
    /// Addresses, or networks in CIDR notation.
    pub networks: Vec<String>,
    /// How long the bans last, such as `1h`. Without it, they are permanent.
    #[serde(default)]
    pub duration: Option<String>,
}

/// The body of `POST /skep/ingress/deny/remove`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RemoveBans {
    pub networks: Vec<String>,
    pub all: bool,
    /// Whether to ignore networks that are not in the list. If false, such a network fails the request.
    pub force: bool,
}

/// The response to a change of the deny list.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DenyListUpdated {
    /// The number of bans after the change.
    pub total: usize,
    /// A warning for each node or trusted proxy that a new ban overlaps. Bans do not apply to these clients.
    pub warnings: Vec<String>,
}

/// An entry of `GET /skep/ingress/deny`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BanInfo {
    /// The network in CIDR notation.
    pub network: String,
    /// `None` if the ban is permanent.
    pub expires_at: Option<String>,
}

/// The body of `POST /skep/ingress/ipv6`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetIpv6 {
    pub enabled: bool,
}

/// The response to `GET` and `POST /skep/ingress/ipv6`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Ipv6Status {
    /// Whether published ports accept IPv6 clients by default.
    pub enabled: bool,
    /// All services with a port in the routing mesh.
    pub services: Vec<ServiceIpv6>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceIpv6 {
    pub service: String,
    pub enabled: bool,
}
