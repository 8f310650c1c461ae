//! The requests that the benchmark sends to a manager's Docker API. They are those of `docker stack deploy`,
//! `service update` and `ls`. Also mocks the manager's Docker Engine, which the API queries for the
//! names of local networks.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use skep_manager::Clock;
use tokio::net::{UnixListener, UnixStream};

use crate::nodes::REQUESTED_AT_LABEL;

/// The name of the Engine's socket in a manager's directory.
pub const ENGINE: &str = "engine.sock";
pub const SERVICES_PER_STACK: usize = 3;
pub const REPLICAS: usize = 10;

#[derive(Clone)]
pub struct Api(pub PathBuf);

impl Api {
    /// Returns the whole body. A response with an error status is an error.
    pub async fn call(&self, method: &str, path: &str, body: &Value) -> Result<Bytes> {
        let request = Request::builder().method(method).uri(format!("/v1.47{path}"));
        let request = request
            .header("Host", "docker")
            .header("Content-Type", "application/json");
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let stream = UnixStream::connect(&self.0).await?;
        let response = skep_common::http::send_request(stream, request.body(body)?).await?;
        let status = response.status();
        let body = response.collect().await?.to_bytes();
        ensure!(
            status.is_success(),
            "{method} {path}: {status}: {}",
            String::from_utf8_lossy(&body)
        );
        Ok(body)
    }

    pub async fn json(&self, method: &str, path: &str, body: &Value) -> Result<Value> {
        Ok(serde_json::from_slice(&self.call(method, path, body).await?)?)
    }

    /// Creates an overlay network and the services on it. The first service may publish a port, and may
    /// also join the network `shared`. Returns the ids of the services.
    pub async fn deploy(
        &self,
        stack: usize,
        is_published: bool,
        shared: Option<&str>,
    ) -> Result<Vec<String>> {
        let labels = json!({"com.docker.stack.namespace": format!("stack{stack}")});
        let network = json!({"Name": format!("stack{stack}_default"), "Driver": "overlay", "Labels": labels});
        let network = self.json("POST", "/networks/create", &network).await?;
        let mut ids = Vec::new();
        for number in 0..SERVICES_PER_STACK {
            let ports = (is_published && number == 0)
                .then(|| json!([{"TargetPort": 80, "PublishedPort": 8000 + stack}]));
            let mut networks = vec![json!({"Target": network["Id"], "Aliases": [format!("app{number}")]})];
            networks.extend(shared.filter(|_| number == 0).map(|name| json!({"Target": name})));
            let spec = json!({
                "Name": format!("stack{stack}_app{number}"),
                "Labels": labels,
                "Mode": {"Replicated": {"Replicas": REPLICAS}},
                "UpdateConfig": {"Parallelism": 0},
                "EndpointSpec": {"Ports": ports},
                "TaskTemplate": {
                    "ContainerSpec": {
                        "Image": "registry.example/shop/app:1.2.3",
                        "Env": ["LOG_LEVEL=info", "DATABASE_URL=postgres://db/shop"],
                        "Labels": {REQUESTED_AT_LABEL: Clock::default().now().to_string()},
                    },
                    "Resources": {"Reservations": {"NanoCPUs": 100_000_000, "MemoryBytes": 128 << 20}},
                    "Networks": networks,
                },
            });
            ids.push(self.create_service(&spec).await?);
        }
        Ok(ids)
    }

    /// Creates a service with one task on the network `shared`, with an image that a real node has. Returns
    /// its id.
    pub async fn create_single(&self, name: &str, constraint: &str, port: Option<u16>) -> Result<String> {
        let ports = port.map(|port| json!([{"TargetPort": 80, "PublishedPort": port}]));
        let spec = json!({
            "Name": name,
            "Mode": {"Replicated": {"Replicas": 1}},
            "UpdateConfig": {"Parallelism": 0},
            "EndpointSpec": {"Ports": ports},
            "TaskTemplate": {
                "ContainerSpec": {"Image": "skep-test"},
                "Placement": {"Constraints": [constraint]},
                "Networks": [{"Target": "shared"}],
            },
        });
        self.create_service(&spec).await
    }

    async fn create_service(&self, spec: &Value) -> Result<String> {
        let created = self.json("POST", "/services/create", spec).await?;
        Ok(created["ID"]
            .as_str()
            .context("the service has no id")?
            .to_string())
    }

    /// Changes a label of the service's containers, which replaces all its tasks.
    pub async fn update(&self, id: &str) -> Result<()> {
        let now = Clock::default().now();
        let mut service = self.json("GET", &format!("/services/{id}"), &Value::Null).await?;
        service["Spec"]["TaskTemplate"]["ContainerSpec"]["Labels"][REQUESTED_AT_LABEL] =
            now.to_string().into();
        let path = format!("/services/{id}/update?version={}", service["Version"]["Index"]);
        self.call("POST", &path, &service["Spec"]).await.map(drop)
    }
}

/// Serves an Engine that has no objects.
pub fn serve_engine(dir: &Path) -> Result<()> {
    let listener = UnixListener::bind(dir.join(ENGINE))?;
    let response = async |request: Request<_>| match request.uri().path().ends_with("/networks") {
        true => Response::builder().body("[]".to_string()),
        false => Response::builder()
            .status(StatusCode::NOT_FOUND)
            .body(json!({"message": "not found"}).to_string()),
    };
    tokio::spawn(async move {
        loop {
            let stream = TokioIo::new(skep_common::next_connection(&listener).await);
            tokio::spawn(http1::Builder::new().serve_connection(stream, service_fn(response)));
        }
    });
    Ok(())
}
