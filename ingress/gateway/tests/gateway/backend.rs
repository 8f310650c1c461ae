//! HTTP servers that play the role of tasks in these tests. Each has its own loopback address, and reports
//! the requests it receives.

use std::collections::BTreeMap;
use std::future::pending;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::header::UPGRADE;
use http::{HeaderMap, Request, Response, StatusCode, Version};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use serde_json::{Value, json};
use skep_routing::feed::{Backend, ExposedService, Feed, Labels};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, mpsc};
use tokio::task::{JoinHandle, JoinSet};
use tokio_rustls::TlsAcceptor;

pub const PORT: u16 = 8000;

pub type Body = BoxBody<Bytes, !>;

pub struct Task {
    pub backend: Backend,
    /// Triggers the next event of `/events`.
    pub next: Arc<Notify>,
    server: Option<JoinHandle<()>>,
}

impl Task {
    /// A server for HTTP/1 and HTTP/2 without TLS.
    pub async fn new(id: &str) -> Task {
        Task::serving(id, None).await
    }

    pub async fn with_tls(id: &str) -> Task {
        Task::serving(id, Some(crate::certificates::acceptor())).await
    }

    /// A server that handles each connection with the test's function.
    pub async fn raw<F: Future<Output = ()> + Send + 'static>(
        id: &str,
        serve: impl Fn(TcpStream) -> F + Send + Sync + 'static,
    ) -> Task {
        let mut task = Task::absent(id);
        let listener = TcpListener::bind((task.backend.address, PORT)).await.unwrap();
        task.server = Some(tokio::spawn(async move {
            // With the task, its connections end, too.
            let mut connections = JoinSet::new();
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                connections.spawn(serve(stream));
            }
        }));
        task
    }

    /// An address that refuses connections.
    pub fn absent(id: &str) -> Task {
        static NEXT: AtomicU32 = AtomicU32::new(1);
        // Each process starts at its own /24 in 127.128.0.0/9, because nextest runs tests in parallel
        // processes.
        let index = (std::process::id() << 8) + NEXT.fetch_add(1, Ordering::Relaxed);
        let address = IpAddr::V4(Ipv4Addr::new(127, 128, 0, 0) | Ipv4Addr::from(index % (1 << 23)));
        Task {
            backend: Backend {
                task_id: id.to_owned(),
                address,
            },
            next: Arc::default(),
            server: None,
        }
    }

    async fn serving(id: &str, tls: Option<TlsAcceptor>) -> Task {
        let next = Arc::new(Notify::new());
        let id_of_task = id.to_owned();
        let events = next.clone();
        let task = Task::raw(id, move |stream| {
            let id = id_of_task.clone();
            let events = events.clone();
            let tls = tls.clone();
            async move {
                match tls {
                    Some(tls) => serve(tls.accept(stream).await.unwrap(), id, events).await,
                    None => serve(stream, id, events).await,
                }
            }
        });
        let mut task = task.await;
        task.next = next;
        task
    }

    /// The task ends at once, with all its connections.
    pub fn kill(&mut self) {
        self.server.take().unwrap().abort();
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        if let Some(server) = self.server.take() {
            server.abort();
        }
    }
}

async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    id: String,
    events: Arc<Notify>,
) {
    let service = service_fn(move |request| {
        let id = id.clone();
        let events = events.clone();
        async move { Ok::<_, !>(handle(request, &id, events).await) }
    });
    let server = Builder::new(TokioExecutor::new());
    // Clients may leave in the middle of something.
    server
        .serve_connection_with_upgrades(TokioIo::new(stream), service)
        .await
        .ok();
}

async fn handle(mut request: Request<Incoming>, id: &str, events: Arc<Notify>) -> Response<Body> {
    let path = request.uri().path().to_owned();
    match path.split('/').nth(1).unwrap_or_default() {
        "silent" => pending().await,
        "late" => {
            tokio::time::sleep(Duration::from_millis(path["/late/".len()..].parse().unwrap())).await;
            Response::new(text("late"))
        }
        "status" => status(&path),
        "bytes" => bytes(path[7..].parse().unwrap()),
        "text" => {
            let size = path["/text/".len()..].parse().unwrap();
            Response::builder()
                .header("content-type", "text/plain")
                .body(text(&"x".repeat(size)))
                .unwrap()
        }
        "events" => stream(events),
        "echo" if request.headers().contains_key(UPGRADE) => {
            tokio::spawn(async move {
                let upgraded = hyper::upgrade::on(&mut request).await.unwrap();
                let (mut read, mut write) = tokio::io::split(TokioIo::new(upgraded));
                tokio::io::copy(&mut read, &mut write).await.ok();
            });
            let response = Response::builder().status(StatusCode::SWITCHING_PROTOCOLS);
            response
                .header(UPGRADE, "websocket")
                .header("connection", "Upgrade")
                .body(text(""))
                .unwrap()
        }
        "grpc" => grpc(request).await,
        _ => Response::new(text(&describe_request(request, id).await.to_string())),
    }
}

/// Describes the request as the task received it.
async fn describe_request(request: Request<Incoming>, id: &str) -> Value {
    let (head, body) = request.into_parts();
    let mut headers = BTreeMap::<String, Vec<String>>::new();
    for (name, value) in &head.headers {
        headers
            .entry(name.to_string())
            .or_default()
            .push(value.to_str().unwrap().to_owned());
    }
    let mut size = 0;
    let mut body = body;
    while let Some(Ok(frame)) = body.frame().await {
        size += frame.data_ref().map_or(0, Bytes::len);
    }
    let host = head.uri.authority().map(ToString::to_string);
    json!({
        "task": id,
        "method": head.method.as_str(),
        "path": head.uri.path_and_query().unwrap().as_str(),
        "authority": host,
        "is_http2": head.version == Version::HTTP_2,
        "headers": headers,
        "size": size,
    })
}

fn text(text: &str) -> Body {
    Full::new(Bytes::from(text.to_owned())).boxed()
}

fn status(path: &str) -> Response<Body> {
    let status: u16 = path["/status/".len()..].parse().unwrap();
    Response::builder()
        .status(status)
        .body(text("of the task"))
        .unwrap()
}

/// Streams the body, so that only a part of it is in memory.
fn bytes(mut left: usize) -> Response<Body> {
    let part = Bytes::from(vec![b'x'; 64 * 1024]);
    let (sender, receiver) = mpsc::channel(1);
    let size = left;
    tokio::spawn(async move {
        while left > 0 {
            let part = part.slice(..part.len().min(left));
            left -= part.len();
            if sender.send(Ok(Frame::data(part))).await.is_err() {
                return;
            }
        }
    });
    Response::builder()
        .header("content-length", size)
        .body(channel(receiver))
        .unwrap()
}

/// Server-sent events: one at once, and each other one when the test says so.
fn stream(events: Arc<Notify>) -> Response<Body> {
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        for number in 0.. {
            let event = Bytes::from(format!("data: {number}\n\n"));
            if sender.send(Ok(Frame::data(event))).await.is_err() {
                return;
            }
            events.notified().await;
        }
    });
    Response::builder()
        .header("content-type", "text/event-stream")
        .body(channel(receiver))
        .unwrap()
}

/// Sends back each message as it comes, and a status at the end, as gRPC does.
async fn grpc(request: Request<Incoming>) -> Response<Body> {
    let mut body = request.into_body();
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        while let Some(Ok(frame)) = body.frame().await {
            sender.send(Ok(frame)).await.unwrap();
        }
        let mut end = HeaderMap::new();
        end.insert("grpc-status", "0".parse().unwrap());
        sender.send(Ok(Frame::trailers(end))).await.unwrap();
    });
    Response::builder()
        .header("content-type", "application/grpc")
        .body(channel(receiver))
        .unwrap()
}

fn channel(mut parts: mpsc::Receiver<Result<Frame<Bytes>, !>>) -> Body {
    let parts = futures_util::stream::poll_fn(move |context| parts.poll_recv(context));
    BodyExt::boxed(StreamBody::new(parts))
}

/// A service with these tasks: `web.test`, over HTTP and HTTPS.
pub fn service(tasks: &[&Task], labels: &[(&str, &str)]) -> ExposedService {
    let port = PORT.to_string();
    let own = [
        ("traefik.enable", "true"),
        ("traefik.http.routers.web.rule", "Host(`web.test`)"),
        ("traefik.http.routers.secure.rule", "Host(`web.test`)"),
        ("traefik.http.routers.secure.tls", "true"),
        ("traefik.http.services.web.loadbalancer.server.port", &port),
    ];
    let labels = own
        .iter()
        .chain(labels)
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    ExposedService {
        id: "web".to_owned(),
        name: "web".to_owned(),
        labels: Labels::from_iter(labels),
        tasks: tasks.iter().map(|task| task.backend.clone()).collect(),
        ..ExposedService::default()
    }
}

pub fn feed(tasks: &[&Task]) -> Feed {
    Feed {
        services: vec![service(tasks, &[])],
        ..Feed::default()
    }
}

pub fn labelled(task: &Task, labels: &[(&str, &str)]) -> Feed {
    Feed {
        services: vec![service(&[task], labels)],
        ..Feed::default()
    }
}
