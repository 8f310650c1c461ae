//! Types for `skep ui`.

use serde::{Deserialize, Serialize};

/// The body of `POST /skep/ui`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetUi {
    /// The address and port on which to serve the dashboard, or empty for the loopback address. `None` turns
    /// the dashboard off.
    pub listen: Option<String>,
    #[serde(default)]
    pub allow_changes: bool,
}

/// The response to `GET /skep/ui`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UiStatus {
    /// Whether the dashboard is on. `None` if this node cannot read the swarm's settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_served: Option<bool>,
    pub problem: Option<String>,
}

/// The response to `POST /skep/ui/link/...`. Does not implement `Debug`, because the link contains a token.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UiLink {
    pub link: String,
    /// When the link expires, in Unix seconds.
    pub until: i64,
    /// The fingerprint of the self-signed certificate. `None` if the gateway's certificate is used.
    pub fingerprint: Option<String>,
    pub listen: String,
    pub is_local: bool,
    /// This node's address.
    pub node: String,
}
