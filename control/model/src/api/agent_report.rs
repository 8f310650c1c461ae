//! The data that the running agent sends to `skep doctor` (`GET /skep/findings`).

use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

use super::finding::{Finding, FindingId};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct AgentReport {
    pub findings: Vec<Finding>,
    /// The findings that a user has silenced. They are not in `findings`.
    #[serde(default)]
    pub silenced: Vec<Finding>,
    /// The ids of the findings that are silenced on this node. The doctor applies them to its own checks.
    #[serde(default)]
    pub silenced_checks: Vec<FindingId>,
    /// `None` if the node is not in a swarm.
    pub member: Option<MemberInfo>,
}

/// This node's role and addresses in the swarm's network.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MemberInfo {
    pub address: IpAddr,
    pub is_manager: bool,
    /// The IPv4 addresses of the other nodes. Empty in an IPv6 swarm.
    pub peers: Vec<Ipv4Addr>,
    pub data_path_port: u16,
    /// UDP ports of WireGuard that are in use.
    pub tunnel_ports: Vec<u16>,
    #[serde(default)]
    pub has_direct_paths: bool,
}
