//! Tests unusual behaviour of real clients and applications. Examples are cookies split over many headers,
//! unencoded targets, streamed pages, HTTP/1.0, and protocol upgrades.

use std::io::Write;
use std::sync::Arc;

use bytes::Bytes;
use flate2::write::GzDecoder;
use http::Request;
use http_body_util::{BodyExt, Full};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;

use crate::backend::{Task, feed, labelled};
use crate::client::{PREFACE, fetch, frame, http2, json_body, next_frame, raw, request, tls};
use crate::fixture::Fixture;

const COMPRESS: [(&str, &str); 3] = [
    ("traefik.http.routers.web.middlewares", "small"),
    ("traefik.http.routers.secure.middlewares", "small"),
    ("traefik.http.middlewares.small.compress", "true"),
];

fn get(path: &str, headers: &[(&str, &str)]) -> Request<Full<Bytes>> {
    let mut request = Request::get(format!("https://web.test{path}"));
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    request.body(Full::default()).unwrap()
}

#[tokio::test]
async fn rules_and_tasks_see_all_cookies_in_one_header() {
    let task = Task::new("a").await;
    let rule = [("traefik.http.routers.secure.rule", "Header(`Cookie`, `a=1; b=2`)")];
    let fixture = Fixture::new(labelled(&task, &rule)).await;
    let request = get("/", &[("cookie", "a=1"), ("cookie", ""), ("cookie", "b=2")]);
    let seen = json_body(http2(fixture.https()).await.send_request(request).await.unwrap()).await;
    assert_eq!(seen["headers"]["cookie"], json!(["a=1; b=2"]));
}

#[tokio::test]
async fn targets_may_have_quotes_and_angle_brackets() {
    let task = Task::new("a").await;
    let fixture = Fixture::new(feed(&[&task])).await;
    let target = r#"/q?up{job="node"}<>"#;
    let seen = r#""path":"/q?up{job=%22node%22}%3C%3E""#;
    // The body looks like a request, and must keep its length. The last target grows beyond one read.
    let body = "GET /?\" HTTP/1.1\r\n\r\n";
    let post = format!("POST {target} HTTP/1.1\r\nHost: web.test\r\nContent-Length: 20\r\n\r\n{body}");
    let long = format!(
        "GET /?{} HTTP/1.1\r\nHost: web.test\r\nConnection: close\r\n\r\n",
        "<".repeat(9000)
    );
    let responses = raw(fixture.http(), &format!("{post}{post}{long}")).await;
    let counts = ["HTTP/1.1 200", seen, "\"size\":20", &"%3C".repeat(9000)]
        .map(|text| responses.matches(text).count());
    assert_eq!(counts, [3, 2, 2, 1], "{responses}");

    let mut stream = tls(fixture.https(), "web.test", &["h2"]).await.unwrap();
    let head = [b"\x82\x87\x04\x13", target.as_bytes(), b"\x41\x08web.test"].concat();
    let frames = [PREFACE, &frame(4, 0, 0, b""), &frame(1, 5, 1, &head)].concat();
    stream.write_all(&frames).await.unwrap();
    loop {
        match next_frame(&mut stream).await.unwrap() {
            (0, _, body) => break assert!(String::from_utf8(body).unwrap().contains(seen)),
            (kind, ..) => assert_ne!(kind, 3, "the request is refused"),
        }
    }
}

#[tokio::test]
async fn a_compressed_page_streams() {
    let next = Arc::new(Notify::new());
    let go_on = next.clone();
    let task = Task::raw("a", move |mut stream| {
        let next = go_on.clone();
        async move {
            assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
            stream
                .write_all(b"HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\nfirst")
                .await
                .unwrap();
            next.notified().await;
            stream.write_all(b" last").await.unwrap();
        }
    });
    let task = task.await;
    let fixture = Fixture::new(labelled(&task, &COMPRESS)).await;
    for is_http2 in [false, true] {
        let mut plain = request("GET", "/");
        plain
            .headers_mut()
            .insert("accept-encoding", "br, gzip".parse().unwrap());
        let mut response = match is_http2 {
            true => http2(fixture.https())
                .await
                .send_request(get("/", &[("accept-encoding", "gzip")]))
                .await
                .unwrap(),
            false => fetch(fixture.http(), plain).await,
        };
        let mut page = GzDecoder::new(Vec::new());
        while let Some(part) = response.frame().await {
            let had_first = !page.get_ref().is_empty();
            page.write_all(&part.unwrap().into_data().unwrap()).unwrap();
            page.flush().unwrap();
            // The task sends the rest only now.
            if !had_first && page.get_ref() == b"first" {
                next.notify_one();
            }
        }
        assert_eq!(page.finish().unwrap(), b"first last");
    }
}

#[tokio::test]
async fn response_of_known_length_streams() {
    let task = Task::raw("a", async |mut stream| {
        assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
        // HTTP/2 forbids this `TE`.
        stream
            .write_all(b"HTTP/1.1 200 OK\r\nTE: gzip\r\nContent-Length: 10\r\n\r\nfirst")
            .await
            .unwrap();
        std::future::pending::<()>().await;
    });
    let task = task.await;
    let fixture = Fixture::new(feed(&[&task])).await;
    let mut client = http2(fixture.https()).await;
    for mut response in [
        fetch(fixture.http(), request("GET", "/")).await,
        client.send_request(get("/", &[])).await.unwrap(),
    ] {
        assert_eq!(
            response.frame().await.unwrap().unwrap().into_data().unwrap(),
            "first"
        );
    }
}

/// This happens when a user scrolls through photos.
#[tokio::test]
async fn client_may_cancel_hundreds_of_requests() {
    let task = Task::new("a").await;
    let fixture = Fixture::new(feed(&[&task])).await;
    let mut client = http2(fixture.https()).await;
    for _ in 0..300 {
        drop(client.send_request(get("/events", &[])).await.unwrap());
    }
    assert_eq!(
        json_body(client.send_request(get("/", &[])).await.unwrap()).await["task"],
        "a"
    );
}

#[tokio::test]
async fn each_side_gets_the_framing_of_its_version() {
    let task = Task::raw("a", async |mut stream| {
        let mut head = [0; 4096];
        assert!(stream.read(&mut head).await.unwrap() > 0);
        let response = match head.starts_with(b"GET /old") {
            true => format!(
                "HTTP/1.0 200 OK\r\nContent-Type: text/html\r\nContent-Length: 2000\r\n\r\n{}",
                "x".repeat(2000)
            ),
            false => "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\npage\r\n0\r\n\r\n".to_owned(),
        };
        stream.write_all(response.as_bytes()).await.unwrap();
    });
    let task = task.await;
    let fixture = Fixture::new(labelled(&task, &COMPRESS)).await;
    let response = raw(
        fixture.http(),
        "GET / HTTP/1.0\r\nHost: web.test\r\nConnection: keep-alive\r\n\r\n",
    )
    .await;
    assert!(response.ends_with("\r\n\r\npage"), "{response}");
    assert!(!response.contains("keep-alive"), "{response}");
    let mut old = request("GET", "/old");
    old.headers_mut()
        .insert("accept-encoding", "gzip".parse().unwrap());
    let response = fetch(fixture.http(), old).await;
    assert_eq!(response.version(), http::Version::HTTP_11);
    assert_eq!(response.headers()["content-encoding"], "gzip");
}

#[tokio::test]
async fn upgrades_pass_unless_they_bypass_routing() {
    let task = Task::new("a").await;
    let fixture = Fixture::new(feed(&[&task])).await;
    for (protocol, status) in [
        ("tcp", "101"),
        ("SPDY/3.1", "101"),
        ("h2c", "200"),
        ("tcp, h2c", "200"),
        ("HTTP/2.0", "200"),
    ] {
        let mut stream = TcpStream::connect(fixture.http()).await.unwrap();
        let head = format!(
            "GET /echo HTTP/1.1\r\nHost: web.test\r\nConnection: Upgrade\r\nUpgrade: {protocol}\r\n\r\n"
        );
        stream.write_all(head.as_bytes()).await.unwrap();
        let mut response = [0; 12];
        stream.read_exact(&mut response).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&response[9..]), status, "{protocol}");
    }
}
