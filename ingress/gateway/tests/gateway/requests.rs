//! Tests that headers, bodies of any size, streams, WebSocket and gRPC pass between clients and tasks.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use hyper_util::rt::TokioIo;
use skep_routing::feed::Feed;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use crate::backend::{Task, feed, service};
use crate::client::{fetch, get, http2, json_body, raw, read_until_close, request, tls};
use crate::fixture::Fixture;

#[tokio::test]
async fn task_receives_forwarding_headers() {
    let task = Task::new("a").await;
    let fixture = Fixture::new(feed(&[&task])).await;
    let seen = get(fixture.http(), "/path?query").await;
    assert_eq!(seen["path"], "/path?query");
    let headers = &seen["headers"];
    assert_eq!(headers["host"][0], "web.test");
    assert_eq!(headers["x-forwarded-for"][0], "127.0.0.1");
    assert_eq!(headers["x-real-ip"][0], "127.0.0.1");
    assert_eq!(headers["x-forwarded-host"][0], "web.test");
    assert_eq!(headers["x-forwarded-proto"][0], "http");
    assert_eq!(headers["x-forwarded-port"][0], "80");

    let response = http2(fixture.https())
        .await
        .send_request(secure("/"))
        .await
        .unwrap();
    let seen = json_body(response).await;
    assert_eq!(seen["headers"]["x-forwarded-proto"][0], "https");
    assert_eq!(seen["headers"]["x-forwarded-port"][0], "443");
    assert_eq!(seen["headers"]["host"][0], "web.test");
}

#[tokio::test]
async fn client_cannot_spoof_forwarding_headers() {
    let task = Task::new("a").await;
    let fixture = Fixture::new(feed(&[&task])).await;
    let mut forged = request("GET", "/");
    for (name, value) in [
        ("x-forwarded-for", "10.0.0.1"),
        ("x_forwarded_for", "10.0.0.1"),
        ("x-real-ip", "10.0.0.1"),
        ("x_real_ip", "10.0.0.1"),
        ("x-forwarded-proto", "https"),
        ("forwarded", "for=10.0.0.1"),
        ("connection", "x-real-ip, x-forwarded-for, x-mine"),
        ("x-mine", "of this connection"),
        ("x-other", "stays"),
    ] {
        forged.headers_mut().insert(name, value.parse().unwrap());
    }
    let seen = json_body(fetch(fixture.http(), forged).await).await;
    let headers = seen["headers"].as_object().unwrap();
    assert_eq!(headers["x-forwarded-for"], serde_json::json!(["127.0.0.1"]));
    assert_eq!(headers["x-real-ip"], serde_json::json!(["127.0.0.1"]));
    assert_eq!(headers["x-forwarded-proto"], serde_json::json!(["http"]));
    for gone in [
        "x_forwarded_for",
        "x_real_ip",
        "forwarded",
        "x-mine",
        "connection",
    ] {
        assert!(!headers.contains_key(gone), "{gone}: {headers:?}");
    }
    assert!(headers.contains_key("x-other"));
}

#[tokio::test]
async fn trusted_proxy_headers_are_accepted() {
    let task = Task::new("a").await;
    let mut feed = feed(&[&task]);
    feed.settings
        .insert("skep.gateway.trusted-ips".to_owned(), "127.0.0.0/8".to_owned());
    feed.settings
        .insert("skep.gateway.access-log".to_owned(), "json".to_owned());
    let fixture = Fixture::new(feed).await;
    let mut passed = request("GET", "/");
    passed
        .headers_mut()
        .insert("x-forwarded-for", "203.0.113.7, 127.0.0.9".parse().unwrap());
    passed
        .headers_mut()
        .insert("x-forwarded-proto", "https".parse().unwrap());
    let seen = json_body(fetch(fixture.http(), passed).await).await;
    assert_eq!(
        seen["headers"]["x-forwarded-for"][0],
        "203.0.113.7, 127.0.0.9, 127.0.0.1"
    );
    assert_eq!(seen["headers"]["x-forwarded-proto"][0], "https");
    assert_eq!(logged(&fixture).await["client"], "203.0.113.7");
}

async fn logged(fixture: &Fixture) -> serde_json::Value {
    let mut line = None;
    crate::fixture::until(|| {
        line = fixture
            .output()
            .lines()
            .find_map(|line| serde_json::from_str(line).ok());
        line.is_some()
    })
    .await;
    line.unwrap()
}

#[tokio::test]
async fn access_log_records_requests() {
    let task = Task::new("task-a").await;
    let mut feed = feed(&[&task]);
    feed.settings
        .insert("skep.gateway.access-log".to_owned(), "json".to_owned());
    let fixture = Fixture::new(feed).await;
    let mut request = request("GET", "/status/418?a=b");
    request
        .headers_mut()
        .insert("user-agent", "a \"browser\"".parse().unwrap());
    fetch(fixture.http(), request)
        .await
        .into_body()
        .collect()
        .await
        .unwrap();
    let line = logged(&fixture).await;
    let expected = [
        ("client", "127.0.0.1"),
        ("method", "GET"),
        ("host", "web.test"),
        ("path", "/status/418?a=b"),
        ("router", "web"),
        ("service", "web"),
        ("task", "task-a"),
        ("user_agent", "a \"browser\""),
    ];
    for (name, value) in expected {
        assert_eq!(line[name], value, "{line}");
    }
    assert_eq!(line["status"], 418);
    assert_eq!(line["bytes"], "of the task".len());
}

#[tokio::test]
async fn one_connection_serves_many_requests() {
    let task = Task::new("a").await;
    let fixture = Fixture::new(feed(&[&task])).await;
    let one = "POST /1 HTTP/1.1\r\nHost: web.test\r\nContent-Length: 3\r\n\r\nabc";
    let other = "GET /2 HTTP/1.1\r\nHost: web.test\r\n\r\n";
    let last = "GET /3 HTTP/1.1\r\nHost: web.test\r\nConnection: close\r\n\r\n";
    // One after the other.
    let mut stream = TcpStream::connect(fixture.http()).await.unwrap();
    for (request, path) in [(other, "/2"), (one, "/1"), (other, "/2")] {
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = vec![0; 64 * 1024];
        let mut size = 0;
        while !response[..size].ends_with(b"}") {
            size += stream.read(&mut response[size..]).await.unwrap();
        }
        let response = String::from_utf8_lossy(&response[..size]);
        assert!(response.contains(&format!("\"path\":\"{path}\"")), "{response}");
    }
    stream.write_all(last.as_bytes()).await.unwrap();
    assert!(read_until_close(&mut stream).await.contains("\"path\":\"/3\""));
    // Pipelined requests get their responses in order.
    let responses = raw(fixture.http(), &format!("{other}{other}{last}")).await;
    let paths: Vec<&str> = responses
        .matches("\"path\":\"/2\"")
        .chain(responses.matches("\"path\":\"/3\""))
        .collect();
    assert_eq!(paths.len(), 3, "{responses}");
}

/// A client that is still sending when the response comes must not lose it to a reset.
#[tokio::test]
async fn early_response_to_large_upload_is_delivered() {
    let task = Task::new("a").await;
    let fixture = Fixture::new(feed(&[&task])).await;
    let mut stream = TcpStream::connect(fixture.http()).await.unwrap();
    stream
        .write_all(b"POST / HTTP/1.1\r\nHost: nobody.test\r\nContent-Length: 800000\r\n\r\n")
        .await
        .unwrap();
    for _ in 0..8 {
        tokio::time::sleep(Duration::from_millis(20)).await;
        stream.write_all(&[b'x'; 100_000]).await.unwrap();
    }
    let response = read_until_close(&mut stream).await;
    assert!(
        response.starts_with("HTTP/1.1 404") && response.ends_with("404 page not found\n"),
        "{response}"
    );
}

#[tokio::test]
async fn bodiless_responses_keep_connection_usable() {
    let task = Task::new("a").await;
    let fixture = Fixture::new(feed(&[&task])).await;
    let requests = [
        "HEAD /bytes/100 HTTP/1.1",
        "HEAD /nowhere HTTP/1.1",
        "GET /status/204 HTTP/1.1",
        "GET /status/304 HTTP/1.1",
        "OPTIONS * HTTP/1.1",
        "GET /last HTTP/1.1\r\nConnection: close",
    ];
    let requests: String = requests
        .map(|line| format!("{line}\r\nHost: web.test\r\n\r\n"))
        .concat();
    let responses = raw(fixture.http(), &requests).await;
    assert_eq!(responses.matches("HTTP/1.1 ").count(), 6, "{responses}");
    assert!(
        responses.contains("content-length: 100") || responses.contains("Content-Length: 100"),
        "{responses}"
    );
    assert!(responses.contains("\"path\":\"/last\""), "{responses}");
}

#[tokio::test]
async fn large_bodies_pass_in_little_memory() {
    const SIZE: usize = 96 << 20;
    let task = Task::new("a").await;
    let fixture = Fixture::new(feed(&[&task])).await;
    get(fixture.http(), "/").await;
    let memory = || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", fixture.workers()[0])).unwrap();
        let line = status
            .lines()
            .find(|line| line.starts_with("VmHWM"))
            .unwrap()
            .to_owned();
        line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap() * 1024
    };
    let before = memory();

    let mut response = fetch(fixture.http(), request("GET", &format!("/bytes/{SIZE}"))).await;
    let mut size = 0;
    while let Some(frame) = response.frame().await {
        size += frame.unwrap().data_ref().map_or(0, Bytes::len);
    }
    assert_eq!(size, SIZE);

    let (sender, mut parts) = mpsc::channel::<Result<Frame<Bytes>, !>>(1);
    tokio::spawn(async move {
        let part = Bytes::from(vec![b'x'; 1 << 20]);
        for _ in 0..SIZE >> 20 {
            sender.send(Ok(Frame::data(part.clone()))).await.unwrap();
        }
    });
    let body = StreamBody::new(futures_util::stream::poll_fn(move |context| {
        parts.poll_recv(context)
    }));
    let upload = Request::post("https://web.test/").body(body).unwrap();
    let seen = json_body(http2(fixture.https()).await.send_request(upload).await.unwrap()).await;
    assert_eq!(seen["size"], SIZE);
    let grown = memory() - before;
    assert!(grown < SIZE / 4, "{grown} bytes more for {SIZE}");
}

#[tokio::test]
async fn events_are_not_buffered() {
    let task = Task::new("a").await;
    // The same holds if responses are compressed.
    let labels = [
        ("traefik.http.routers.web.middlewares", "small"),
        ("traefik.http.middlewares.small.compress", "true"),
    ];
    let feed = Feed {
        services: vec![service(&[&task], &labels)],
        ..Feed::default()
    };
    let fixture = Fixture::new(feed).await;
    let mut request = request("GET", "/events");
    request
        .headers_mut()
        .insert("accept-encoding", "gzip".parse().unwrap());
    let mut events = fetch(fixture.http(), request).await;
    for number in 0..3 {
        // The task sends the next one only now.
        let event = events.frame().await.unwrap().unwrap().into_data().unwrap();
        assert_eq!(event, format!("data: {number}\n\n"));
        task.next.notify_one();
    }
}

#[tokio::test]
async fn responses_are_compressed_if_configured() {
    let task = Task::new("a").await;
    let labels = [
        ("traefik.http.routers.web.middlewares", "small"),
        ("traefik.http.middlewares.small.compress", "true"),
    ];
    let feed = Feed {
        services: vec![service(&[&task], &labels)],
        ..Feed::default()
    };
    let fixture = Fixture::new(feed).await;
    let compressed = async |path: &str| {
        let mut request = request("GET", path);
        request
            .headers_mut()
            .insert("accept-encoding", "gzip".parse().unwrap());
        let response = fetch(fixture.http(), request).await;
        let is_compressed = response
            .headers()
            .get("content-encoding")
            .is_some_and(|coding| coding == "gzip");
        let size = response.into_body().collect().await.unwrap().to_bytes().len();
        (is_compressed, size)
    };
    let (is_compressed, size) = compressed("/text/100000").await;
    assert!(is_compressed && size < 10_000, "{size}");
    assert_eq!(compressed("/text/100").await, (false, 100));
    assert_eq!(
        compressed("/bytes/100000").await,
        (false, 100_000),
        "the content type is not compressible"
    );
}

#[tokio::test]
async fn a_websocket_passes_both_ways() {
    let task = Task::new("a").await;
    let fixture = Fixture::new(feed(&[&task])).await;
    let mut upgrade = request("GET", "/echo");
    upgrade
        .headers_mut()
        .insert("connection", "keep-alive, Upgrade".parse().unwrap());
    upgrade
        .headers_mut()
        .insert("upgrade", "websocket".parse().unwrap());
    let response = fetch(fixture.http(), upgrade).await;
    assert_eq!(response.status(), StatusCode::SWITCHING_PROTOCOLS);
    let mut stream = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
    for message in ["one", "another"] {
        stream.write_all(message.as_bytes()).await.unwrap();
        let mut echo = vec![0; message.len()];
        stream.read_exact(&mut echo).await.unwrap();
        assert_eq!(echo, message.as_bytes());
    }
}

#[tokio::test]
async fn a_websocket_passes_over_tls_too() {
    let task = Task::new("a").await;
    let fixture = Fixture::new(feed(&[&task])).await;
    let mut stream = tls(fixture.https(), "web.test", &["http/1.1"]).await.unwrap();
    // The first message is sent before the response.
    let upgrade =
        "GET /echo HTTP/1.1\r\nHost: web.test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nearly";
    stream.write_all(upgrade.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"early") {
        assert!(
            stream.read_buf(&mut response).await.unwrap() > 0,
            "{}",
            String::from_utf8_lossy(&response)
        );
    }
    assert!(response.starts_with(b"HTTP/1.1 101"));
}

#[tokio::test]
async fn supports_expect_100_continue() {
    let task = Task::new("a").await;
    let modern = Task::new("b").await;
    let mut second = service(
        &[&modern],
        &[("traefik.http.services.web.loadbalancer.server.scheme", "h2c")],
    );
    (second.id, second.name) = ("other".to_owned(), "other".to_owned());
    second.labels = second
        .labels
        .into_iter()
        .map(|(name, value)| (name.replace(".web.", ".other."), value))
        .collect();
    second.labels.insert(
        "traefik.http.routers.other.rule".to_owned(),
        "Host(`other.test`)".to_owned(),
    );
    let feed = Feed {
        services: vec![service(&[&task], &[]), second],
        ..Feed::default()
    };
    let fixture = Fixture::new(feed).await;
    for host in ["web.test", "other.test"] {
        let mut stream = TcpStream::connect(fixture.http()).await.unwrap();
        let head = format!(
            "POST / HTTP/1.1\r\nHost: {host}\r\nContent-Length: 4\r\nExpect: 100-continue\r\nConnection: close\r\n\r\n"
        );
        stream.write_all(head.as_bytes()).await.unwrap();
        let mut permission = [0; 25];
        stream.read_exact(&mut permission).await.unwrap();
        assert_eq!(&permission, b"HTTP/1.1 100 Continue\r\n\r\n");
        stream.write_all(b"body").await.unwrap();
        assert!(
            read_until_close(&mut stream).await.contains("\"size\":4"),
            "{host}"
        );
    }
}

#[tokio::test]
async fn grpc_passes_with_its_trailers() {
    let task = Task::new("a").await;
    let label = [("traefik.http.services.web.loadbalancer.server.scheme", "h2c")];
    let feed = Feed {
        services: vec![service(&[&task], &label)],
        ..Feed::default()
    };
    let fixture = Fixture::new(feed).await;
    let (sender, mut parts) = mpsc::channel::<Result<Frame<Bytes>, !>>(1);
    let body = StreamBody::new(futures_util::stream::poll_fn(move |context| {
        parts.poll_recv(context)
    }));
    let call = Request::post("https://web.test/grpc")
        .header("te", "trailers")
        .header("content-type", "application/grpc");
    let mut client = http2(fixture.https()).await;
    let mut response = client.send_request(call.body(body).unwrap()).await.unwrap();
    // Messages go back and forth while the request is still open.
    for message in ["one", "another"] {
        sender.send(Ok(Frame::data(Bytes::from(message)))).await.unwrap();
        assert_eq!(
            response.frame().await.unwrap().unwrap().into_data().unwrap(),
            message
        );
    }
    drop(sender);
    let end = response.frame().await.unwrap().unwrap().into_trailers().unwrap();
    assert_eq!(
        end,
        HeaderMap::from_iter([("grpc-status".parse().unwrap(), "0".parse().unwrap())])
    );
}

#[tokio::test]
async fn http2_works_without_tls() {
    let task = Task::new("a").await;
    let fixture = Fixture::new(feed(&[&task])).await;
    let stream = TokioIo::new(TcpStream::connect(fixture.http()).await.unwrap());
    let executor = hyper_util::rt::TokioExecutor::new();
    let (mut client, connection) = hyper::client::conn::http2::handshake(executor, stream)
        .await
        .unwrap();
    tokio::spawn(connection);
    let request = Request::get("http://web.test/")
        .body(Full::<Bytes>::default())
        .unwrap();
    assert_eq!(
        json_body(client.send_request(request).await.unwrap()).await["task"],
        "a"
    );
}

#[tokio::test]
async fn tasks_may_speak_https() {
    let task = Task::with_tls("a").await;
    let label = [("traefik.http.services.web.loadbalancer.server.scheme", "https")];
    let feed = Feed {
        services: vec![service(&[&task], &label)],
        ..Feed::default()
    };
    let fixture = Fixture::new(feed).await;
    let seen = get(fixture.http(), "/").await;
    assert_eq!(seen["task"], "a");
    assert_eq!(seen["is_http2"], true);
}

fn secure(path: &str) -> Request<Full<Bytes>> {
    Request::get(format!("https://web.test{path}"))
        .body(Full::default())
        .unwrap()
}
