//! Types for `skep net isolate` and `skep net policy ls`.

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
    /// `network` or `service`.
    pub kind: String,
    pub name: String,
    pub label: String,
    /// The value of a service's label, or the proxies of an isolated network.
    pub allows: String,
    pub audit: bool,
}
