//! A scripted Docker Engine on a Unix socket. A test can let the requests for one container hang or fail, or
//! end the event stream. The Engine has every image except [`MISSING_IMAGE`], and its registry refuses every
//! pull.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use skep_docker::core::autostart::{NOT_APPLIED, NOT_UP, TIMED_OUT};
use skep_docker::engine::create::label;
use tokio::net::UnixListener;
use tokio::sync::mpsc;

use crate::reconciler::worker::start_container::ADDRESS_IN_USE;

pub const MISSING_IMAGE: &str = "missing";
/// The only image that came from a registry.
pub const PULLED_IMAGE: &str = "pulled";
/// No process has this id.
const UNUSED_PID: u32 = 1 << 30;

type HttpResponse = Response<UnsyncBoxBody<Bytes, !>>;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    /// The container's lock is held forever, so every call about the container hangs.
    Hangs,
    /// The start takes the lock and keeps it, as with a volume whose server is down.
    StartHangs,
    /// Inspections fail, as after a power cut that damaged the container's layer.
    InspectFails,
    /// A network of the container was removed before the start.
    NetworkIsGone,
    /// Another container still has the address that the start needs.
    AddressIsTaken,
    /// The network driver gives up waiting for the container's rules.
    RulesTimeOut,
    /// The network driver gives up waiting for the start of the node's network.
    NetworkIsStarting,
    /// An earlier create of the task has reserved the name, and has not ended.
    IsBeingCreated,
    /// An earlier create of the task ends just before this create, without an event.
    WasCreatedBefore,
    /// The container of another task has the name.
    NameIsTaken,
    /// Removals fail, as when a mount of the container is busy.
    RemoveFails,
}

/// The fake Engine's state. A container's id is the id of its task.
#[derive(Default)]
pub struct Script {
    pub states: BTreeMap<String, &'static str>,
    /// Whether the exit code of each container that has exited is 0. Otherwise it is 137.
    pub exits_with_zero: bool,
    pub faults: BTreeMap<String, Fault>,
    /// `METHOD path` of each call.
    pub calls: Vec<String>,
    /// The query string of the latest call, by `METHOD path`.
    pub queries: BTreeMap<String, String>,
    /// A call has no effect and gets no response while its `METHOD path` is in this set.
    pub held: BTreeSet<String>,
    /// A call takes effect at once, but its response is delayed while its `METHOD path` is in this set.
    pub late: BTreeSet<String>,
    /// Clearing this ends the streams of events.
    pub followers: Vec<mpsc::UnboundedSender<Value>>,
    /// The process id of every container.
    pub pid: Option<u32>,
    /// Each response takes this long.
    pub delay: Duration,
    /// All calls fail.
    pub is_down: bool,
    /// The release that `/info` reports.
    pub release: &'static str,
}

#[derive(Clone, Default)]
pub struct ScriptedEngine(Arc<Mutex<Script>>);

impl ScriptedEngine {
    pub fn serve(&self, socket: &Path) {
        let listener = UnixListener::bind(socket).unwrap();
        let engine = self.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let engine = engine.clone();
                let service = service_fn(move |request| engine.clone().handle(request));
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        });
    }

    pub fn script(&self) -> MutexGuard<'_, Script> {
        self.0.lock()
    }

    pub fn count(&self, call: &str) -> usize {
        self.script()
            .calls
            .iter()
            .filter(|recorded| *recorded == call)
            .count()
    }

    /// Returns the pulls and the calls that change a container, in order.
    pub fn changes(&self) -> Vec<String> {
        let mut calls = self.script().calls.clone();
        calls.retain(|call| !call.starts_with("GET ") && !call.starts_with("DELETE /images/"));
        calls
    }

    async fn wait_while(&self, condition: impl Fn(&Script) -> bool) {
        while condition(&self.script()) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn handle(self, request: Request<Incoming>) -> Result<HttpResponse, !> {
        let method = request.method().clone();
        let uri = request.uri().clone();
        let body = request.into_body().collect().await.unwrap().to_bytes();
        let words: Vec<&str> = uri
            .path()
            .split('/')
            .skip(1)
            .skip_while(|word| word.starts_with("v1."))
            .collect();
        let call = format!("{method} /{}", words.join("/"));
        let query = uri.query().unwrap_or_default().to_string();
        self.script().calls.push(call.clone());
        self.script().queries.insert(call.clone(), query);
        self.wait_while(|script| script.held.contains(&call)).await;
        let delay = self.script().delay;
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        let response = self.script().respond(&words, &body);
        self.wait_while(|script| script.late.contains(&call)).await;
        match response {
            Some(response) => Ok(response),
            None => std::future::pending().await,
        }
    }
}

impl Script {
    /// Changes a container's state, with its event.
    pub fn set(&mut self, id: &str, state: &'static str, action: &str) {
        self.states.insert(id.to_string(), state);
        let actor =
            json!({"ID": id, "Attributes": {label::TASK_ID: id, "exitCode": self.exit_code().to_string()}});
        let event = json!({"Type": "container", "Action": action, "Actor": actor});
        self.followers
            .retain(|follower| follower.send(event.clone()).is_ok());
    }

    fn exit_code(&self) -> i64 {
        if self.exits_with_zero { 0 } else { 137 }
    }

    /// `None`: the call hangs.
    fn respond(&mut self, path: &[&str], body: &[u8]) -> Option<HttpResponse> {
        Some(match path {
            _ if self.is_down => reply(503, json!({"message": "shutting down"})),
            ["version"] => reply(200, json!({"ApiVersion": "1.41"})),
            ["info"] => reply(200, json!({"ServerVersion": self.release})),
            ["events"] => self.event_stream(),
            ["images", "json"] => reply(200, json!([])),
            ["images", MISSING_IMAGE, "json"] => reply(404, json!({"message": "No such image"})),
            ["images", PULLED_IMAGE, "json"] => reply(200, json!({"RepoDigests": ["pulled@sha256:00"]})),
            ["images", "create"] => reply(404, json!({"message": "pull access denied"})),
            ["containers", "json"] => reply(200, self.states.iter().map(row).collect()),
            ["containers", "create"] => {
                let body: Value = serde_json::from_slice(body).unwrap();
                self.create(body["Labels"][label::TASK_ID].as_str().unwrap())
            }
            // A container's name ends with the id of its task.
            ["containers", name, verb @ ..] => {
                return self.handle_container_request(name.rsplit('.').next().unwrap(), verb);
            }
            _ => reply(200, json!({})),
        })
    }

    fn create(&mut self, id: &str) -> HttpResponse {
        match self.faults.get(id) {
            Some(Fault::WasCreatedBefore) => {
                self.states.insert(id.to_string(), "created");
            }
            Some(Fault::NameIsTaken | Fault::IsBeingCreated) => {}
            _ => {
                self.set(id, "created", "create");
                return reply(201, json!({"Id": id, "Warnings": []}));
            }
        }
        reply(409, json!({"message": "the name is already in use"}))
    }

    fn handle_container_request(&mut self, id: &str, verb: &[&str]) -> Option<HttpResponse> {
        if self.faults.get(id) == Some(&Fault::NameIsTaken) {
            return Some(inspection("other", "created", UNUSED_PID, 0));
        }
        let Some(&state) = self.states.get(id) else {
            return Some(reply(404, json!({"message": "No such container"})));
        };
        match (verb, self.faults.get(id)) {
            (_, Some(Fault::Hangs)) => return None,
            (["start"], Some(Fault::StartHangs)) => {
                self.faults.insert(id.to_string(), Fault::Hangs);
                return None;
            }
            (["json"], Some(Fault::InspectFails)) => {
                return Some(reply(500, json!({"message": "readlink: invalid argument"})));
            }
            (["start"], Some(Fault::NetworkIsGone)) => {
                return Some(reply(404, json!({"message": "network n1 not found"})));
            }
            (["start"], Some(Fault::AddressIsTaken)) => {
                return Some(reply(403, json!({"message": ADDRESS_IN_USE})));
            }
            (["start"], Some(Fault::RulesTimeOut)) => {
                let message = format!("{NOT_APPLIED}: nft {TIMED_OUT}");
                return Some(reply(500, json!({"message": message})));
            }
            (["start"], Some(Fault::NetworkIsStarting)) => {
                return Some(reply(500, json!({"message": format!("remote: {NOT_UP}")})));
            }
            ([], Some(Fault::RemoveFails)) => {
                return Some(reply(500, json!({"message": "device or resource busy"})));
            }
            (["json"], _) => {
                return Some(inspection(
                    id,
                    state,
                    self.pid.unwrap_or(UNUSED_PID),
                    self.exit_code(),
                ));
            }
            (["start"], _) => self.set(id, "running", "start"),
            (["stop"], _) => self.set(id, "exited", "die"),
            _ => drop(self.states.remove(id)),
        }
        Some(reply(200, json!({})))
    }

    fn event_stream(&mut self) -> HttpResponse {
        let (follower, mut events) = mpsc::unbounded_channel::<Value>();
        self.followers.push(follower);
        let frame = |event| Ok(Frame::data(Bytes::from(format!("{event}\n"))));
        let frames = stream::poll_fn(move |context| events.poll_recv(context).map(|event| event.map(frame)));
        Response::new(StreamBody::new(frames).boxed_unsync())
    }
}

fn inspection(id: &str, state: &str, pid: u32, exit_code: i64) -> HttpResponse {
    let state = json!({"Status": state, "Pid": pid, "ExitCode": exit_code});
    let config = json!({"Labels": {label::TASK_ID: id}, "StopSignal": "SIGUSR1"});
    let settings = json!({"Networks": {"n1": {}}});
    reply(
        200,
        json!({"Id": id, "State": state, "Config": config, "NetworkSettings": settings}),
    )
}

fn row((id, state): (&String, &&str)) -> Value {
    let status = if *state == "exited" {
        "Exited (137) now"
    } else {
        ""
    };
    json!({"Id": id, "State": state, "Status": status, "Labels": {label::TASK_ID: id}})
}

fn reply(status: u16, body: Value) -> HttpResponse {
    let body = Full::new(Bytes::from(body.to_string())).boxed_unsync();
    let head = Response::builder().status(status);
    head.header("Content-Type", "application/json")
        .body(body)
        .unwrap()
}
