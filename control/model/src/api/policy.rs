//! Types for `skep net isolate`, `skep net egress` and `skep net policy ls`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::policy::NetworkIsolation;

/// The body of `POST /skep/networks/NAME/isolation`, and its response.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetIsolation {
    /// `None` turns isolation off.
    pub isolation: Option<NetworkIsolation>,
    /// Whether to keep the network's current proxies in addition to those in `isolation`.
    #[serde(default)]
    pub keep_proxies: bool,
}

/// The response to `GET /skep/policy`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PolicyList {
    pub rules: Vec<PolicyEntry>,
}

/// One label with rules.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct PolicyEntry {
    /// `network`, `service` or `swarm`.
    pub kind: String,
    pub name: String,
    pub label: String,
    /// The value of a service's label, or the proxies of an isolated network.
    pub allows: String,
    pub audit: bool,
    /// The services and stacks in `allows` that do not exist.
    pub unmatched: BTreeSet<String>,
}

/// The body of `POST /skep/policy/egress`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetDefaultEgress {
    /// The rules, written as in the label `skep.network.egress`. `all` removes the default.
    pub allow: String,
    #[serde(default)]
    pub audit: bool,
}

/// The response to `GET` and `POST /skep/policy/egress`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EgressList {
    /// The swarm's default rules, or `all`.
    pub allow: String,
    pub audit: bool,
    /// The services with an egress label of their own, sorted by name.
    pub services: Vec<PolicyEntry>,
    /// The services without a label to which a default cannot apply, sorted by name.
    pub unfiltered: Vec<UnfilteredService>,
}

#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct UnfilteredService {
    pub service: String,
    pub reason: String,
}
