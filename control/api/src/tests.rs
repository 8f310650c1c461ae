//! Tests of the API on a real socket. They use the real state machine and a small stub of the Docker Engine,
//! but no Raft and no network.

mod addresses;
mod cli;
mod clients;
mod daemon_stub;
mod dns_zones;
mod engine_proxy;
mod engine_stub;
mod errors;
mod floating_ips;
mod fuzz;
mod golden;
mod join_tokens;
mod labels;
mod protocols;
mod remote_access;
mod secrets_configs;
mod shutdown;
mod swarm_stub;
mod volumes;

use std::sync::Arc;

use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::UnixListener;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::sync::DropGuard;

use super::InboundTunnel;
use super::io::engine::Engine;
use daemon_stub::DaemonStub;
use engine_stub::EngineStub;
use swarm_stub::SwarmStub;

/// A running API server and its client. Dropping it stops everything.
pub struct TestServer {
    pub dir: TempDir,
    pub client: Engine,
    pub daemon: Arc<DaemonStub>,
    pub swarm: Arc<SwarmStub>,
    pub engine: EngineStub,
    /// Connections from other managers.
    pub tunnels: mpsc::Sender<InboundTunnel>,
    /// Stops the API.
    pub stop: CancellationToken,
    _stop: DropGuard,
}

/// A manager of a swarm of one ready node.
pub async fn manager() -> TestServer {
    let server = inactive().await;
    server.daemon.become_manager(&server.swarm);
    server
}

/// A node in no swarm.
pub async fn inactive() -> TestServer {
    let dir = tempfile::tempdir().unwrap();
    let engine = EngineStub::start(&dir.path().join("engine.sock"));
    let swarm = SwarmStub::new();
    let daemon = DaemonStub::new(&swarm);
    let stop = CancellationToken::new();
    let socket = dir.path().join("skep.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    let relay = UnixListener::bind(dir.path().join("relay.sock")).unwrap();
    let served_daemon: Arc<DaemonStub> = Arc::clone(&daemon);
    let (tunnels, from_managers) = mpsc::channel(1);
    tokio::spawn(super::serve(
        listener,
        relay,
        served_daemon,
        dir.path().join("engine.sock"),
        from_managers,
        stop.clone(),
    ));
    TestServer {
        client: Engine::new(socket),
        dir,
        daemon,
        swarm,
        engine,
        tunnels,
        stop: stop.clone(),
        _stop: stop.drop_guard(),
    }
}

impl TestServer {
    pub async fn call(&self, method: &str, path: &str, body: Option<Value>) -> (u16, Value) {
        let method: Method = method.parse().unwrap();
        let (status, bytes) = self.client.request(method, path, body.as_ref()).await.unwrap();
        (
            status.as_u16(),
            serde_json::from_slice(&bytes).unwrap_or(Value::Null),
        )
    }

    pub async fn get(&self, path: &str) -> Value {
        let (status, value) = self.client.get(path).await.unwrap();
        assert_eq!(status, StatusCode::OK, "{path}: {value}");
        value
    }

    /// Creates an overlay network and returns its id.
    pub async fn network(&self, name: &str) -> String {
        let body = json!({"Name": name, "Driver": "overlay", "Attachable": true});
        let (status, response) = self.call("POST", "/networks/create", Some(body)).await;
        assert_eq!(status, 201, "{response}");
        response["Id"].as_str().unwrap().to_string()
    }

    /// Creates a service and returns its id.
    pub async fn service(&self, spec: Value) -> String {
        let (status, response) = self.call("POST", "/services/create", Some(spec)).await;
        assert_eq!(status, 201, "{response}");
        response["ID"].as_str().unwrap().to_string()
    }
}
