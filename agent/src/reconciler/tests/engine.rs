//! A scripted Docker Engine on a Unix socket. A test can let the requests for one container hang or fail, or end the event stream.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;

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
use tokio::net::UnixListener;
use tokio::sync::mpsc;

use crate::io::docker::create::label;
use crate::reconciler::work::ADDRESS_TAKEN;

type Answer = Response<UnsyncBoxBody<Bytes, Infallible>>;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    /// The container's lock is taken for ever: no call about it is answered.
    Hangs,
    /// The start takes the lock and keeps it, as with a volume whose server is down.
    StartHangs,
    /// Inspections fail, as after a power cut that damaged the container's layer.
    InspectFails,
    /// A network of the container was removed before the start.
    NetworkIsGone,
    /// Another container still has the address that the start needs.
    AddressIsTaken,
}

/// A container has the id of its task.
#[derive(Default)]
pub struct Script {
    /// The exit code of each container that has exited is 137.
    pub states: BTreeMap<String, &'static str>,
    pub faults: BTreeMap<String, Fault>,
    /// `METHOD path` of each call.
    pub calls: Vec<String>,
    /// Clearing this ends the streams of events.
    pub followers: Vec<mpsc::UnboundedSender<Value>>,
    /// All calls fail.
    pub is_down: bool,
}

#[derive(Clone, Default)]
pub struct ScriptedEngine(Arc<Mutex<Script>>);

impl ScriptedEngine {
    pub fn serve(&self, socket: &Path) {
        let (listener, engine) = (UnixListener::bind(socket).unwrap(), self.clone());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let engine = engine.clone();
                let service = service_fn(move |request| engine.clone().answer(request));
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        });
    }

    pub fn script(&self) -> MutexGuard<'_, Script> {
        self.0.lock()
    }

    pub fn count(&self, call: &str) -> usize {
        self.script().calls.iter().filter(|made| *made == call).count()
    }

    async fn answer(self, request: Request<Incoming>) -> Result<Answer, Infallible> {
        let (method, uri) = (request.method().clone(), request.uri().clone());
        let body = request.into_body().collect().await.unwrap().to_bytes();
        let words: Vec<&str> = uri
            .path()
            .split('/')
            .skip(1)
            .skip_while(|word| word.starts_with("v1."))
            .collect();
        let answer = self.script().answer(method.as_str(), &words, &body);
        match answer {
            Some(answer) => Ok(answer),
            None => std::future::pending().await,
        }
    }
}

impl Script {
    /// Changes a container's state, with its event.
    pub fn set(&mut self, id: &str, state: &'static str, action: &str) {
        self.states.insert(id.to_string(), state);
        let actor = json!({"ID": id, "Attributes": {label::TASK_ID: id, "exitCode": "137"}});
        let event = json!({"Type": "container", "Action": action, "Actor": actor});
        self.followers
            .retain(|follower| follower.send(event.clone()).is_ok());
    }

    /// `None`: the call hangs.
    fn answer(&mut self, method: &str, path: &[&str], body: &[u8]) -> Option<Answer> {
        self.calls.push(format!("{method} /{}", path.join("/")));
        Some(match path {
            _ if self.is_down => reply(503, json!({"message": "shutting down"})),
            ["version"] => reply(200, json!({"ApiVersion": "1.41"})),
            ["events"] => self.follow(),
            ["images", "json"] => reply(200, json!([])),
            ["containers", "json"] => reply(200, self.states.iter().map(row).collect()),
            ["containers", "create"] => {
                let body: Value = serde_json::from_slice(body).unwrap();
                let id = body["Labels"][label::TASK_ID].as_str().unwrap();
                self.set(id, "created", "create");
                reply(201, json!({"Id": id, "Warnings": []}))
            }
            ["containers", id, verb @ ..] => return self.about(id, verb),
            _ => reply(200, json!({})),
        })
    }

    fn about(&mut self, id: &str, verb: &[&str]) -> Option<Answer> {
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
                return Some(reply(403, json!({"message": ADDRESS_TAKEN})));
            }
            (["json"], _) => {
                let state = json!({"Status": state, "Pid": 7, "ExitCode": 137});
                let config = json!({"Labels": {label::TASK_ID: id}});
                return Some(reply(200, json!({"Id": id, "State": state, "Config": config})));
            }
            (["start"], _) => self.set(id, "running", "start"),
            (["stop"], _) => self.set(id, "exited", "die"),
            _ => drop(self.states.remove(id)),
        }
        Some(reply(200, json!({})))
    }

    fn follow(&mut self) -> Answer {
        let (follower, mut events) = mpsc::unbounded_channel::<Value>();
        self.followers.push(follower);
        let frame = |event| Ok(Frame::data(Bytes::from(format!("{event}\n"))));
        let frames = stream::poll_fn(move |context| events.poll_recv(context).map(|event| event.map(frame)));
        Response::new(StreamBody::new(frames).boxed_unsync())
    }
}

fn row((id, state): (&String, &&str)) -> Value {
    let status = if *state == "exited" {
        "Exited (137) now"
    } else {
        ""
    };
    json!({"Id": id, "State": state, "Status": status, "Labels": {label::TASK_ID: id}})
}

fn reply(status: u16, body: Value) -> Answer {
    let body = Full::new(Bytes::from(body.to_string())).boxed_unsync();
    let head = Response::builder().status(status);
    head.header("Content-Type", "application/json")
        .body(body)
        .unwrap()
}
