//! Network policy as it is stored and sent to nodes. `control/orchestrator/src/network/policy.rs` reads the
//! labels, and `agent/network/src/policy/core/rules.rs` compiles them for the data plane.

use prost::Message;
use serde::{Deserialize, Serialize};

use crate::address::Address;
use crate::allow_list::ALL;
use crate::json::Labels;
use crate::spec::PortConfig;
use crate::{NetworkId, ServiceId};

/// The service label that lists who may connect to the service.
pub const INGRESS_LABEL: &str = "skep.network.from";
/// The service label that lists where the service may connect outside its networks.
pub const EGRESS_LABEL: &str = "skep.network.egress";
/// The service label that enables audit mode: violations of the service's rules are reported, but not
/// blocked. The value is `from` or `egress` for one of the two labels, or `true` for both.
pub const AUDIT_LABEL: &str = "skep.network.audit";
/// The node label with the addresses at which clients reach the node. Network policy trusts these addresses.
pub const NODE_ADDRESS_LABEL: &str = "skep.dns.address";
/// The name of the rule that a container on an isolated network or with egress rules reaches published ports
/// only over IPv4. No label sets this rule.
pub const IPV4_ONLY_RULE: &str = "IPv4-only access to published ports";
/// The swarm's label that puts its default egress rules into audit mode. The rules are the swarm's
/// [`EGRESS_LABEL`].
pub const DEFAULT_AUDIT_LABEL: &str = "skep.network.default-audit";
/// The network label that isolates the stacks on the network: `true`, `audit` or `false`.
pub const ISOLATE_LABEL: &str = "skep.network.isolate";
/// The network label that lists the services which are exempt from isolation.
pub const PROXY_LABEL: &str = "skep.network.proxy";
const ON: &str = "true";
const OFF: &str = "false";
const AUDIT: &str = "audit";

/// The service or plain container that owns an endpoint, and its rules.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct WorkloadAssignment {
    #[prost(string, tag = "1")]
    pub name: String,
    /// The name of the stack. Empty outside of a stack.
    #[prost(string, tag = "2")]
    pub stack: String,
    #[prost(bool, tag = "3")]
    pub is_gateway: bool,
    /// The value of [`INGRESS_LABEL`].
    #[prost(string, optional, tag = "4")]
    pub ingress: Option<String>,
    /// The value of [`EGRESS_LABEL`]. It is sent only to the task's own node.
    #[prost(string, optional, tag = "5")]
    pub egress: Option<String>,
    /// Whether violations of `ingress` are only reported.
    #[prost(bool, tag = "6")]
    pub audits_ingress: bool,
    /// Whether violations of `egress` are only reported.
    #[prost(bool, tag = "8")]
    pub audits_egress: bool,
    /// Whether `egress` is the swarm's default. A node stores the default once for all its services.
    #[prost(bool, tag = "9")]
    pub has_default_egress: bool,
    /// Whether `name` refers to a plain container instead of a service.
    #[prost(bool, tag = "7")]
    pub is_container: bool,
}

/// The published ports of a service that accepts only the clients on an allow list, or the host-mode ports of
/// another service. Sent to nodes only if the swarm uses network policy.
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct RestrictedPortsAssignment {
    #[prost(message, required, tag = "1")]
    pub service_id: ServiceId,
    /// The ports of both publish modes.
    #[prost(message, repeated, tag = "2")]
    pub ports: Vec<PortConfig>,
    /// See [`crate::PublishedServiceAssignment::floating_ip`].
    #[prost(message, optional, tag = "3")]
    pub floating_ip: Option<Address>,
    /// Whether ingress rules or isolation protect the service. If so, the ports are closed to all containers
    /// on overlay and bridge networks. Otherwise, they are closed only to containers that are restricted by
    /// isolation or egress rules.
    #[prost(bool, tag = "4")]
    pub is_protected: bool,
    /// Whether `is_protected` would be true if the rules in audit mode were enforced.
    #[prost(bool, tag = "5")]
    pub audits_protection: bool,
    /// Whether the service has no allow list. `ports` then has only host-mode ports, and they are closed only
    /// to restricted containers that use IPv6.
    #[prost(bool, tag = "6")]
    pub is_open: bool,
}

/// A network's isolation settings. On an isolated network, a stack can reach only its own services.
#[derive(Clone, PartialEq, Eq, Message, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NetworkIsolation {
    /// The names of the services that may connect to all stacks. The gateway always may.
    #[prost(string, repeated, tag = "1")]
    pub proxies: Vec<String>,
    /// Whether violations are only reported.
    #[prost(bool, tag = "2")]
    pub audit: bool,
}

/// The command that changes a network's isolation. `None` turns it off.
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct IsolateNetwork {
    #[prost(message, required, tag = "1")]
    pub id: NetworkId,
    #[prost(message, optional, tag = "2")]
    pub isolation: Option<NetworkIsolation>,
}

/// The number of packets on one node that violated a rule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PolicyViolation {
    /// The service or plain container that opened the connection.
    pub from: String,
    /// The service or plain container that the connection was addressed to. Empty for a destination outside
    /// the network.
    pub to: String,
    /// The label that has the rule.
    pub rule: String,
    /// Whether the packets were forwarded, because the rule is in audit mode.
    pub is_audited: bool,
    pub packets: u64,
}

/// Whether a service with these labels has audit mode for `label`, which is [`INGRESS_LABEL`] or
/// [`EGRESS_LABEL`].
pub fn audits(labels: &Labels, label: &str) -> bool {
    match labels.get(AUDIT_LABEL).map(String::as_str) {
        Some("true") => true,
        Some("from") => label == INGRESS_LABEL,
        Some("egress") => label == EGRESS_LABEL,
        _ => false,
    }
}

/// Reads the egress rules from the labels of a service or of the swarm. The value `all` alone sets no rules.
pub fn egress_rules_of(labels: &Labels) -> Option<&str> {
    let rules = labels.get(EGRESS_LABEL)?;
    (rules.trim() != ALL).then_some(rules.as_str())
}

/// Reads the isolation from a network's labels.
pub fn isolation(labels: &Labels) -> Option<NetworkIsolation> {
    let mode = labels.get(ISOLATE_LABEL).filter(|mode| *mode != OFF)?;
    Some(NetworkIsolation {
        proxies: proxies(labels),
        audit: mode == AUDIT,
    })
}

/// Reads the proxies from a network's labels, also while its isolation is off.
pub fn proxies(labels: &Labels) -> Vec<String> {
    let names = labels
        .get(PROXY_LABEL)
        .into_iter()
        .flat_map(|names| names.split(','));
    names.map(|name| name.trim().to_string()).collect()
}

/// Writes the isolation to a network's labels. `None` keeps the proxies for the next isolation, which would
/// otherwise cut them off from their backends.
pub fn set_isolation(labels: &mut Labels, isolation: Option<&NetworkIsolation>) {
    labels.remove(ISOLATE_LABEL);
    let Some(isolation) = isolation else {
        if labels.contains_key(PROXY_LABEL) {
            labels.insert(ISOLATE_LABEL.to_string(), OFF.to_string());
        }
        return;
    };
    labels.remove(PROXY_LABEL);
    let mode = if isolation.audit { AUDIT } else { ON };
    labels.insert(ISOLATE_LABEL.to_string(), mode.to_string());
    if !isolation.proxies.is_empty() {
        labels.insert(PROXY_LABEL.to_string(), isolation.proxies.join(","));
    }
}
