//! Types for `skep metrics`.

use serde::{Deserialize, Serialize};

use crate::MetricsAssignment;

/// The body of `POST /skep/metrics`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetMetrics {
    /// The address and port on which to serve metrics. `None` turns metrics off.
    pub listen: Option<String>,
    /// The allowed clients, as in `skep ingress allow`. `None` allows private addresses.
    pub allow: Option<String>,
}

/// The response to `POST /skep/metrics`.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MetricsConfig {
    pub listen: Option<String>,
    pub allowed: Vec<String>,
}

impl From<MetricsAssignment> for MetricsConfig {
    fn from(assignment: MetricsAssignment) -> Self {
        Self {
            allowed: assignment
                .allowed
                .iter()
                .map(|network| network.net().to_string())
                .collect(),
            listen: Some(assignment.listen),
        }
    }
}

/// The response to `GET /skep/metrics`. A node outside a swarm responds with `null`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MetricsStatus {
    /// The settings that this node has received.
    #[serde(flatten)]
    pub config: MetricsConfig,
    pub address: String,
    pub is_manager: bool,
    /// Why this node serves no metrics. Empty if there is no problem.
    pub error: String,
}
