//! Holds all that one seed simulates: its plan, hosts and network, its random numbers, and the clients' way
//! to the Docker API.

use std::ops::Range;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::Request;
use parking_lot::Mutex;
use serde_json::Value;
use skep_model::feature_level::LATEST;
use skep_sim::SeededRng;
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

use crate::host::Host;
use crate::kernel::HostId;
use crate::network::Network;

/// Longer than a manager takes for any request about the swarm.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(45);
const WORKERS: usize = 2;

/// What a seed chooses before the simulation begins.
#[derive(Debug)]
pub struct Plan {
    pub managers: usize,
    /// The operator upgrades the swarm to the test-only feature level.
    pub has_upgrade: bool,
    pub heartbeat_s: u64,
    /// A packet takes less than this, without faults.
    pub latency_ms: u64,
    /// An fsync takes about this long at most, without faults.
    pub disk_ms: u64,
    /// Managers keep no entries behind their snapshots.
    pub purges: bool,
}

pub struct World {
    pub plan: Plan,
    /// The managers come first.
    pub hosts: Vec<Host>,
    pub network: Network,
    pub chance: Mutex<SeededRng>,
}

/// Why a request failed.
#[derive(Debug)]
pub enum Failure {
    /// The HTTP status and the message.
    Status(u16, String),
    Silence,
}

impl Failure {
    pub fn mentions(&self, text: &str) -> bool {
        matches!(self, Failure::Status(_, message) if message.contains(text))
    }

    pub fn is_not_found(&self) -> bool {
        matches!(self, Failure::Status(404, _))
    }
}

pub type ApiResult = Result<Value, Failure>;

impl World {
    pub fn new(mut rng: SeededRng) -> World {
        let plan = Plan {
            managers: *rng.pick(&[3, 3, 3, 3, 5, 5, 7]),
            has_upgrade: rng.one_in(4),
            heartbeat_s: *rng.pick(&[1, 2, 5]),
            latency_ms: *rng.pick(&[2, 2, 10, 40]),
            disk_ms: *rng.pick(&[1, 5, 30]),
            purges: rng.one_in(2),
        };
        let hosts = (0..plan.managers + WORKERS).map(|id| Host::new(id, LATEST));
        World {
            hosts: hosts.collect(),
            plan,
            network: Network::default(),
            chance: Mutex::new(rng),
        }
    }

    pub fn below(&self, limit: usize) -> usize {
        self.chance.lock().below(limit)
    }

    pub fn one_in(&self, cases: usize) -> bool {
        self.chance.lock().one_in(cases)
    }

    pub fn pick<T: Clone>(&self, items: &[T]) -> Option<T> {
        (!items.is_empty()).then(|| items[self.below(items.len())].clone())
    }

    /// A random duration.
    pub fn millis(&self, range: Range<u64>) -> Duration {
        Duration::from_millis(range.start + self.chance.lock().next_u64() % (range.end - range.start))
    }

    pub fn managers(&self) -> Vec<HostId> {
        self.hosts
            .iter()
            .filter(|host| host.is_manager())
            .map(|host| host.id)
            .collect()
    }

    /// Sends a request, such as `GET /nodes`, to the API of a host.
    pub async fn call(&self, host: HostId, request: &str, body: &Value) -> ApiResult {
        let agent = self.hosts[host].agent().ok_or(Failure::Silence)?;
        let (method, target) = request.split_once(' ').unwrap();
        let head = Request::builder()
            .method(method)
            .uri(target)
            .header("Host", "docker");
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let exchange = async {
            let stream = UnixStream::connect(agent.api_socket()).await.ok()?;
            let request = head
                .header("Content-Type", "application/json")
                .body(body)
                .unwrap();
            let response = skep_common::http::send_request(stream, request).await.ok()?;
            Some((
                response.status(),
                to_bytes(Body::new(response.into_body()), usize::MAX).await.ok()?,
            ))
        };
        let response = timeout(REQUEST_TIMEOUT, agent.ended.run_until_cancelled(exchange)).await;
        let (status, bytes) = response.ok().flatten().flatten().ok_or(Failure::Silence)?;
        let value = match bytes.is_empty() {
            true => Value::Null,
            false => serde_json::from_slice(&bytes).unwrap(),
        };
        if status.is_success() {
            return Ok(value);
        }
        let message = value["message"].as_str().unwrap_or_default().to_string();
        tracing::debug!(host, request, message, "refused");
        Err(Failure::Status(status.as_u16(), message))
    }

    /// Sends a request to a random manager.
    pub async fn call_any_manager(&self, request: &str, body: &Value) -> ApiResult {
        let host = self.pick(&self.managers()).ok_or(Failure::Silence)?;
        self.call(host, request, body).await
    }

    /// Reads an object, and retries until a manager responds. `None`: the object does not exist.
    pub async fn read(&self, path: &str) -> Option<Value> {
        loop {
            match self.call_any_manager(&format!("GET {path}"), &Value::Null).await {
                Ok(object) => return Some(object),
                Err(failure) if failure.is_not_found() => return None,
                Err(_) => sleep(Duration::from_millis(500)).await,
            }
        }
    }

    /// Saves the spec of an object that was read from `path`.
    pub async fn save(&self, path: &str, object: &Value) -> ApiResult {
        let request = format!("POST {path}/update?version={}", object["Version"]["Index"]);
        self.call_any_manager(&request, &object["Spec"]).await
    }
}

/// Polls ten times a second until `is_true`.
pub async fn until(is_true: impl Fn() -> bool) {
    while !is_true() {
        sleep(Duration::from_millis(100)).await;
    }
}
