//! A simulated Docker Engine, with the calls that an agent makes for its tasks. It has every image.
//! Containers of a [`BROKEN`] image exit soon after their start. The Engine has a label with a number that
//! only rises, so the checks can distinguish old reports from new ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use serde_json::{Value, json};
use skep_docker::engine::create::label::TASK_ID;
use tokio::net::UnixListener;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use crate::kernel::HostId;
use crate::world::World;

/// The name of images that fail.
pub const BROKEN: &str = "broken";
/// The key of the Engine's label.
pub const STAMP: &str = "stamp";
/// No process has this id, so the agent finds no open sockets.
const PID: u32 = 1 << 30;

#[derive(Default)]
pub struct Engine {
    /// By id.
    containers: BTreeMap<String, Container>,
    created: u64,
    /// The event subscribers, each with the type of events that it wants.
    followers: Vec<(&'static str, mpsc::UnboundedSender<Value>)>,
    pub stamp: u64,
    /// Calls wait until then.
    pub hangs_until: Option<Instant>,
    /// Calls fail.
    pub is_down: bool,
}

struct Container {
    name: String,
    image: String,
    labels: Value,
    state: &'static str,
    exit_code: i64,
}

impl Engine {
    /// The ids of the tasks whose containers run.
    pub fn running_tasks(&self) -> Vec<String> {
        let running = self
            .containers
            .values()
            .filter(|container| container.state == "running");
        running
            .map(|container| container.labels[TASK_ID].as_str().unwrap().to_string())
            .collect()
    }

    pub fn raise_stamp(&mut self) {
        self.stamp += 1;
        self.emit("daemon", json!({"Type": "daemon", "Action": "reload"}));
    }

    /// Ends the streams of events, and then all containers.
    pub fn stop(&mut self) {
        self.is_down = true;
        self.followers.clear();
        self.kill_containers(usize::MAX);
    }

    pub fn kill_containers(&mut self, count: usize) {
        let running = self
            .containers
            .iter()
            .filter(|(_, container)| container.state == "running");
        for id in Vec::from_iter(running.map(|(id, _)| id.clone()).take(count)) {
            self.exit(&id, 137);
        }
    }

    fn exit(&mut self, id: &str, code: i64) {
        if let Some(container) = self
            .containers
            .get_mut(id)
            .filter(|container| container.state == "running")
        {
            (container.state, container.exit_code) = ("exited", code);
            self.emit_container_event(id, "die");
        }
    }

    fn emit_container_event(&mut self, id: &str, action: &str) {
        let container = &self.containers[id];
        let attributes =
            json!({TASK_ID: container.labels[TASK_ID], "exitCode": container.exit_code.to_string()});
        let actor = json!({"ID": id, "Attributes": attributes});
        self.emit(
            "container",
            json!({"Type": "container", "Action": action, "Actor": actor}),
        );
    }

    fn emit(&mut self, kind: &str, event: Value) {
        self.followers
            .retain(|(wanted, follower)| *wanted != kind || follower.send(event.clone()).is_ok());
    }

    fn follow(&mut self, query: &str) -> Response {
        let (follower, mut events) = mpsc::unbounded_channel();
        let kind = if query.contains("daemon") {
            "daemon"
        } else {
            "container"
        };
        self.followers.push((kind, follower));
        let line = |event| Ok::<_, !>(format!("{event}\n"));
        let lines = futures_util::stream::poll_fn(move |context| {
            events.poll_recv(context).map(|event| event.map(line))
        });
        Response::new(Body::from_stream(lines))
    }

    fn info(&self, host: HostId) -> Value {
        json!({
            "Name": format!("h{host}"), "OSType": "linux", "Architecture": "x86_64", "NCPU": 2, "MemTotal": 1_u64 << 32,
            "ServerVersion": "28.0.0", "DockerRootDir": "/run", "Labels": [format!("{STAMP}={}", self.stamp)],
        })
    }

    fn rows(&self) -> Value {
        let row = |(id, container): (&String, &Container)| {
            let status = format!("({})", container.exit_code);
            json!({"Id": id, "State": container.state, "Status": status, "Labels": container.labels})
        };
        self.containers.iter().map(row).collect()
    }

    fn create(&mut self, name: &str, body: &Value) -> Response {
        if self.find(name).is_some() {
            return refusal(StatusCode::CONFLICT, "the name is already in use");
        }
        self.created += 1;
        let id = format!("{:064x}", self.created);
        let container = Container {
            name: name.to_string(),
            image: body["Image"].as_str().unwrap().to_string(),
            labels: body["Labels"].clone(),
            state: "created",
            exit_code: 0,
        };
        self.containers.insert(id.clone(), container);
        self.emit_container_event(&id, "create");
        Json(json!({"Id": id, "Warnings": []})).into_response()
    }

    fn find(&self, reference: &str) -> Option<String> {
        let mut containers = self.containers.iter();
        let found = containers.find(|(id, container)| *id == reference || container.name == reference);
        found.map(|(id, _)| id.clone())
    }

    fn inspect(&self, id: &str) -> Value {
        let container = &self.containers[id];
        let state = json!({"Status": container.state, "Pid": PID, "ExitCode": container.exit_code});
        json!({"Id": id, "State": state, "Config": {"Labels": container.labels}})
    }

    /// Returns whether the container will fail.
    fn start(&mut self, id: &str) -> bool {
        let container = self.containers.get_mut(id).unwrap();
        assert_ne!(
            container.state, "exited",
            "the task {} runs a second time",
            container.name
        );
        container.state = "running";
        let fails = container.image.starts_with(BROKEN);
        self.emit_container_event(id, "start");
        fails
    }

    fn remove(&mut self, id: &str) {
        self.exit(id, 137);
        self.emit_container_event(id, "destroy");
        self.containers.remove(id);
    }
}

fn refusal(status: StatusCode, message: &str) -> Response {
    (status, Json(json!({"message": message}))).into_response()
}

/// Makes the file by which a real agent announces its network driver. An agent queries its Engine again when
/// it finds a new driver.
pub fn announce_driver() {
    std::fs::create_dir_all("/run/docker/plugins").unwrap();
    std::fs::write("/run/docker/plugins/skep.sock", "").unwrap();
}

/// Starts to serve the Engine of a host.
pub fn start(world: &Arc<World>, host: HostId) {
    let listener = UnixListener::bind(world.hosts[host].engine_socket()).unwrap();
    let world = world.clone();
    let routes = Router::new().fallback(move |request: Request| handle(world.clone(), host, request));
    tokio::spawn(axum::serve(listener, routes).into_future());
}

async fn handle(world: Arc<World>, host: HostId, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let Ok(body) = to_bytes(body, usize::MAX).await else {
        return StatusCode::BAD_REQUEST.into_response();
    };
    let hangs_until = world.hosts[host].engine.lock().hangs_until;
    sleep_until(hangs_until.unwrap_or(Instant::now())).await;
    sleep(world.millis(0..if head.method == "GET" { 5 } else { 300 })).await;
    let path: Vec<&str> = head
        .uri
        .path()
        .split('/')
        .skip(1)
        .skip_while(|word| word.starts_with("v1."))
        .collect();
    let query = head.uri.query().unwrap_or_default();
    let mut engine = world.hosts[host].engine.lock();
    let response = match path.as_slice() {
        _ if engine.is_down => return broken_connection(),
        ["version"] => json!({"ApiVersion": "1.48"}),
        ["info"] => engine.info(host),
        ["events"] => return engine.follow(query),
        ["images", "json"] | ["images", _] | ["networks"] => json!([]),
        ["containers", "json"] => engine.rows(),
        ["containers", "create"] => {
            let name = query
                .split('&')
                .find_map(|pair| pair.strip_prefix("name="))
                .unwrap();
            return engine.create(name, &serde_json::from_slice(&body).unwrap());
        }
        ["networks", _] => return refusal(StatusCode::NOT_FOUND, "no such network"),
        ["containers", reference, verb @ ..] => {
            let Some(id) = engine.find(reference) else {
                return refusal(StatusCode::NOT_FOUND, "No such container");
            };
            match verb {
                ["json"] => return Json(engine.inspect(&id)).into_response(),
                ["start"] if engine.start(&id) => drop(tokio::spawn(fail_soon(world.clone(), host, id))),
                ["start"] => {}
                ["stop"] => engine.exit(&id, 0),
                [] => engine.remove(&id),
                other => panic!("the simulated Engine does not know the call {other:?}"),
            }
            json!({})
        }
        _ => json!({}),
    };
    Json(response).into_response()
}

/// An Engine that is down does not respond. An error response would fail the task.
fn broken_connection() -> Response {
    let failure = futures_util::stream::iter([Err::<String, _>(std::io::Error::other("the Engine is down"))]);
    Response::new(Body::from_stream(failure))
}

async fn fail_soon(world: Arc<World>, host: HostId, id: String) {
    sleep(world.millis(50..500)).await;
    world.hosts[host].engine.lock().exit(&id, 1);
}
