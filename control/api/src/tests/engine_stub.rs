//! A small stub of the Docker Engine. It responds to the tests' requests and records them.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response, StatusCode, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixListener;
use tokio_stream::wrappers::ReceiverStream;

use crate::core::query::Query;
use crate::core::time::parse_timestamp;
use crate::response::{Body, empty_body, full_body};

#[derive(Clone, Default)]
pub struct EngineStub {
    /// The requests as `METHOD target body`, and the bytes received on upgraded connections.
    pub request_log: Arc<Mutex<Vec<String>>>,
    /// `(METHOD path-suffix, status, body)`. These take precedence over the built-in responses.
    pub responses: Arc<Mutex<Vec<(String, u16, Value)>>>,
    /// The log lines of every container, each with its Unix time in seconds. The stream ends after the last
    /// line.
    pub log: Arc<Mutex<Vec<(i64, &'static str)>>>,
}

impl EngineStub {
    pub fn start(socket: &Path) -> EngineStub {
        let stub = EngineStub::default();
        let listener = UnixListener::bind(socket).unwrap();
        let serving = stub.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let stub = serving.clone();
                let service = service_fn(move |request| {
                    let stub = stub.clone();
                    async move { Ok::<_, !>(stub.handle(request).await) }
                });
                tokio::spawn(async move {
                    let builder = auto::Builder::new(TokioExecutor::new());
                    builder
                        .serve_connection_with_upgrades(TokioIo::new(stream), service)
                        .await
                });
            }
        });
        stub
    }

    pub fn respond_with(&self, what: &str, status: u16, response: Value) {
        self.responses.lock().push((what.to_string(), status, response));
    }

    pub fn requests(&self) -> Vec<String> {
        self.request_log.lock().clone()
    }

    /// Returns the last body that was sent to a path with this suffix.
    pub fn body_of(&self, what: &str) -> Value {
        let request_log = self.requests();
        let line = request_log.iter().rev().find(|line| line.contains(what)).unwrap();
        let body = line.splitn(3, ' ').nth(2).unwrap();
        serde_json::from_str(body).unwrap()
    }

    /// Returns a stream that sends one message and never ends. Records when its reader disconnects.
    fn hang(&self) -> Response<Body> {
        let (sender, receiver) = tokio::sync::mpsc::channel(1);
        let request_log = Arc::clone(&self.request_log);
        tokio::spawn(async move {
            sender
                .send(Ok(Frame::data(Bytes::from_static(b"first"))))
                .await
                .unwrap();
            sender.closed().await;
            request_log.lock().push("the reader left".to_string());
        });
        Response::new(StreamBody::new(ReceiverStream::new(receiver)).boxed_unsync())
    }

    fn timed_log(&self, target: &str) -> Response<Body> {
        let query = Query::parse(target.split('?').nth(1).unwrap());
        let since = parse_timestamp(query.get("since")).unwrap_or(0) / 1_000_000_000;
        let log = self.log.lock();
        let mut stream = Vec::new();
        for (second, text) in log.iter().filter(|(second, _)| *second >= since) {
            let time = jiff::Timestamp::from_second(*second).unwrap();
            let line = format!("{time} {text}\n");
            stream.extend([1, 0, 0, 0, 0, 0, 0, line.len() as u8]);
            stream.extend(line.as_bytes());
        }
        Response::new(full_body(stream))
    }

    async fn handle(&self, mut request: Request<Incoming>) -> Response<Body> {
        if request.version() == Version::HTTP_2 {
            return grpc_echo(request);
        }
        let upgrade = request
            .headers()
            .contains_key("upgrade")
            .then(|| hyper::upgrade::on(&mut request));
        let target = request.uri().to_string();
        let method = request.method().clone();
        let body = request.into_body().collect().await.unwrap().to_bytes();
        let text = String::from_utf8_lossy(&body).into_owned();
        self.request_log.lock().push(format!("{method} {target} {text}"));
        let path = target.split('?').next().unwrap().to_string();
        let bare = match path.strip_prefix("/v1.41/") {
            Some(rest) => format!("/{rest}"),
            None => path.clone(),
        };
        let key = format!("{method} {bare}");
        let scripted = self
            .responses
            .lock()
            .iter()
            .find(|(what, ..)| key.ends_with(what.as_str()))
            .cloned();
        if let Some((_, status, response)) = scripted {
            return reply(status, &response);
        }
        if let Some(upgrade) = upgrade {
            tokio::spawn(echo(upgrade, Arc::clone(&self.request_log)));
            return Response::builder()
                .status(StatusCode::SWITCHING_PROTOCOLS)
                .header("Connection", "Upgrade")
                .header("Upgrade", "tcp")
                .header("Content-Type", "application/vnd.docker.raw-stream")
                .body(empty_body())
                .unwrap();
        }
        if path.ends_with("/hang/logs") {
            return self.hang();
        }
        if path.ends_with("/logs") && target.contains("timestamps=1") {
            return self.timed_log(&target);
        }
        built_in(&path, target.contains("label"), body)
    }
}

/// Supports only the label filter for networks. None of the stub's networks has a label.
fn built_in(path: &str, label: bool, body: Bytes) -> Response<Body> {
    if path.ends_with("/version") {
        let details = json!({"ApiVersion": "1.41"});
        let components = json!([{"Name": "Engine", "Version": "20.10.24", "Details": details}]);
        return reply(
            200,
            &json!({"Version": "20.10.24", "ApiVersion": "1.41", "MinAPIVersion": "1.12", "Components": components}),
        );
    }
    if path.ends_with("/_ping") {
        let mut response = reply(200, &json!("OK"));
        for (name, value) in [
            ("builder-version", "2"),
            ("docker-experimental", "true"),
            ("swarm", "inactive"),
        ] {
            response.headers_mut().insert(name, value.parse().unwrap());
        }
        return response;
    }
    if path.ends_with("/events") {
        let response = Response::builder().header("Content-Type", "application/json");
        return response.body(full_body("{\"time\":1}\n{\"time\":2}\n")).unwrap();
    }
    if path.ends_with("/info") {
        return reply(
            200,
            &json!({"Name": "one", "ID": "engine", "Swarm": {"LocalNodeState": "inactive"}}),
        );
    }
    if path.ends_with("/networks") && label {
        return reply(200, &json!([]));
    }
    if path.ends_with("/networks") {
        return reply(
            200,
            &json!([{"Name": "bridge", "Id": "b".repeat(64), "Driver": "bridge", "Scope": "local"}]),
        );
    }
    if path.ends_with("/logs") {
        // With `details`, a log that has no details has an empty first field.
        return Response::new(full_body(&b"\x01\0\0\0\0\0\0\x07 hello\n"[..]));
    }
    if path.ends_with("/build") {
        let mut response = Response::new(full_body(body));
        response.headers_mut().insert("X-Engine", "yes".parse().unwrap());
        return response;
    }
    reply(404, &json!({"message": "no such thing in this test"}))
}

/// Returns each message of a gRPC call as it arrives. The trailers name the method, and are larger than
/// hyper's default limit.
fn grpc_echo(request: Request<Incoming>) -> Response<Body> {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-message", request.uri().path().parse().unwrap());
    trailers.insert("grpc-status-details-bin", "A".repeat(40_000).parse().unwrap());
    let body = request.into_body().with_trailers(async { Some(Ok(trailers)) });
    Response::new(body.map_err(Into::into).boxed_unsync())
}

fn reply(status: u16, value: &Value) -> Response<Body> {
    Response::builder()
        .status(status)
        .header("Content-Type", "application/json")
        .header("Api-Version", "1.41")
        .header("Server", "Docker/20.10.24 (linux)")
        .body(full_body(value.to_string()))
        .unwrap()
}

/// Reads until EOF, then responds in upper case. This works only if a half-close is forwarded.
async fn echo(upgrade: hyper::upgrade::OnUpgrade, request_log: Arc<Mutex<Vec<String>>>) {
    let mut stream = TokioIo::new(upgrade.await.unwrap());
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    request_log.lock().push(format!("hijacked {text}"));
    stream.write_all(text.to_uppercase().as_bytes()).await.unwrap();
    stream.shutdown().await.unwrap();
}
