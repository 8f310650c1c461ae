//! Creates the services of a run. During the faults, a client creates, updates and removes services, so that
//! tasks start and stop.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use serde_json::{Value, json};
use skep_sim::SeededRng;
use skep_tests::{Node, http};

/// The global service that has the published port.
pub const WEB: &str = "web";
pub const PORT: u16 = 8080;
/// The replicated service that gets rolling updates.
pub const API: &str = "api";
pub const FLOATING_IP: &str = "192.168.50.100";

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const CHANGE_INTERVAL: Duration = Duration::from_secs(3);

/// What the managers have acknowledged about a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpectedState {
    Exists,
    Removed,
    Unknown,
    /// The client has stopped trying to remove the service. A creation that timed out may still take effect.
    NotFound,
}

pub struct Services {
    secret_id: String,
    promises: Mutex<BTreeMap<String, ExpectedState>>,
}

impl Services {
    pub fn create(manager: &Node) -> Result<Services> {
        let post = |path: &str, body: Value| {
            let response = http::request(manager, "POST", path, Some(&body))?;
            ensure!(response.status == 201, "POST {path}: {}", response.message()?);
            response.json()
        };
        post("/networks/create", json!({"Name": "app", "Driver": "overlay"}))?;
        let secret = post("/secrets/create", json!({"Name": "key", "Data": "eA=="}))?;
        let services = Services {
            secret_id: secret["ID"].as_str().context("the secret has no id")?.to_string(),
            promises: Mutex::new(
                [WEB, API]
                    .map(|name| (name.to_string(), ExpectedState::Exists))
                    .into(),
            ),
        };
        let mut web = services.spec(WEB, json!({"Global": {}}));
        web["EndpointSpec"] = json!({"Ports": [{"TargetPort": 80, "PublishedPort": PORT}]});
        post("/services/create", web)?;
        post(
            "/services/create",
            services.spec(API, json!({"Replicated": {"Replicas": 2}})),
        )?;
        manager.skep(&["floating-ip", "add", &format!("{FLOATING_IP}/24")])?;
        Ok(services)
    }

    /// A test server with an overlay network and a secret. Nodes keep no secrets on disk, so they must fetch
    /// them after a power cut.
    fn spec(&self, name: &str, mode: Value) -> Value {
        let file = json!({"Name": "key", "UID": "0", "GID": "0", "Mode": 0o444});
        let secret = json!({"SecretID": self.secret_id, "SecretName": "key", "File": file});
        json!({
            "Name": name,
            "Mode": mode,
            "TaskTemplate": {
                "ContainerSpec": {"Image": "skep-test", "Secrets": [secret]},
                "Networks": [{"Target": "app"}],
                "RestartPolicy": {"Condition": "any", "Delay": 1_000_000_000},
            },
            "UpdateConfig": {"Parallelism": 1, "FailureAction": "continue", "Monitor": 1_000_000_000},
        })
    }

    /// Changes services through random managers until `stop` is set.
    pub fn run_client(&self, managers: &[Node], seed: u64, stop: &AtomicBool) {
        let mut rng = SeededRng::new(seed);
        while !stop.load(Ordering::Relaxed) {
            let manager = rng.pick(managers);
            let promises = self.promises.lock().clone();
            let is_temporary = |name: &str| name != WEB && name != API;
            let mut left = promises.iter().filter(|(name, promise)| {
                is_temporary(name) && matches!(promise, ExpectedState::Exists | ExpectedState::Unknown)
            });
            match left.next() {
                _ if rng.one_in(4) => update(manager),
                Some((name, _)) if left.next().is_some() => self.remove(manager, name),
                _ => self.add(manager, &format!("temporary{}", promises.len())),
            }
            std::thread::sleep(CHANGE_INTERVAL);
        }
    }

    fn add(&self, manager: &Node, name: &str) {
        let spec = self.spec(name, json!({"Replicated": {"Replicas": 1}}));
        let promise = match status(manager, "POST", "/services/create", Some(&spec)) {
            Some(201) => ExpectedState::Exists,
            _ => ExpectedState::Unknown,
        };
        self.promises.lock().insert(name.to_string(), promise);
    }

    fn remove(&self, manager: &Node, name: &str) {
        let status = status(manager, "DELETE", &format!("/services/{name}"), None);
        let mut promises = self.promises.lock();
        match status {
            Some(200) => promises.insert(name.to_string(), ExpectedState::Removed),
            // The service was lost. Its expected state stays, so that `check` reports it.
            Some(404) if promises[name] == ExpectedState::Exists => None,
            Some(404) => promises.insert(name.to_string(), ExpectedState::NotFound),
            _ => promises.insert(name.to_string(), ExpectedState::Unknown),
        };
    }

    /// Compares the names of the services that exist with what was acknowledged.
    pub fn check(&self, existing: &[&str]) -> Result<()> {
        for (name, promise) in self.promises.lock().iter() {
            match existing.contains(&name.as_str()) {
                true => ensure!(
                    *promise != ExpectedState::Removed,
                    "the removed service {name} is back"
                ),
                false => ensure!(*promise != ExpectedState::Exists, "the service {name} is lost"),
            }
        }
        Ok(())
    }
}

/// Starts a rolling update, if the manager responds. The checks after the wave are the same either way.
fn update(manager: &Node) {
    let response = http::request_at(
        &manager.docker_host(),
        "GET",
        &format!("/services/{API}"),
        None,
        REQUEST_TIMEOUT,
    );
    let Ok(mut service) = response.and_then(|response| response.json()) else {
        return;
    };
    if let Some(version) = service["Version"]["Index"].as_u64() {
        service["Spec"]["TaskTemplate"]["ForceUpdate"] = version.into();
        let path = format!("/services/{API}/update?version={version}");
        status(manager, "POST", &path, Some(&service["Spec"]));
    }
}

/// Returns `None` if there is no response.
fn status(manager: &Node, method: &str, path: &str, body: Option<&Value>) -> Option<u16> {
    let response = http::request_at(&manager.docker_host(), method, path, body, REQUEST_TIMEOUT);
    response.ok().map(|response| response.status)
}
