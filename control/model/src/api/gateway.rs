//! Types for `skep gateway ls`, `test` and `on`. They are the part of a gateway's feed
//! (`ingress/routing/src/feed.rs`) that the managers know.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::{Labels, ServiceId, TaskId};

/// The response to `GET /skep/gateway`. `S` is a service spec in the format of Docker's API.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GatewayInfo<S> {
    pub is_on: bool,
    /// The spec that the gateway's service had when it was switched off.
    pub saved_spec: Option<S>,
    /// The labels of the gateway's service.
    pub settings: Labels,
    /// The host names that appear in `settings`.
    pub hosts: BTreeMap<String, HostInfo>,
    pub services: Vec<ExposedServiceInfo>,
}

/// A service with labels for the gateway.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ExposedServiceInfo {
    pub id: ServiceId,
    pub name: String,
    /// Empty if the service belongs to no stack.
    pub stack: String,
    pub labels: Labels,
    /// The host names that appear in `labels`.
    pub hosts: BTreeMap<String, HostInfo>,
    /// The middleware names in `labels` that are bound to the service's own stack, because they were found
    /// there at some time. The gateway never looks up a bound name in other stacks.
    pub bound_middlewares: Vec<String>,
    /// Like `bound_middlewares`, but for the names of load balancers.
    pub bound_load_balancers: Vec<String>,
    /// The tasks that accept new requests.
    pub tasks: Vec<BackendInfo>,
    /// Why the gateway cannot reach the service. Empty if the service is reachable.
    pub error: String,
}

/// What a host name in a label resolves to.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HostInfo {
    /// The names of the services or containers that the host name refers to.
    pub display_names: String,
    /// Why the name cannot be used. Empty if the name is usable.
    pub error: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct BackendInfo {
    pub task_id: TaskId,
    pub address: IpAddr,
}

/// A router in `skep gateway stats`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouterStats {
    pub router: String,
    pub service: String,
    /// The total number of requests since the agent started.
    pub requests: u64,
    /// The request rate over the last minute. All following fields also cover the last minute.
    pub requests_per_second: f64,
    /// Fraction (0 to 1) of responses with a 5xx status.
    pub errors: f64,
    /// Fraction (0 to 1) of requests whose client gave up waiting for a task.
    pub unanswered: f64,
    /// Median request duration in seconds. `None` if there was no request.
    pub p50: Option<f64>,
    /// 99th percentile of the request duration, in seconds.
    pub p99: Option<f64>,
    pub received_bytes: u64,
    pub sent_bytes: u64,
}
