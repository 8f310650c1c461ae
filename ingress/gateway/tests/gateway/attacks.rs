//! Tests attacks from the internet against a real gateway process. An ordinary client must still be served
//! during each attack.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::backend::{Task, feed};
use crate::client::{PREFACE, fetch, frame, get, http2, raw, read_until_close, request, tls};
use crate::fixture::{Config, Fixture, until};

/// Starts a gateway whose client timeouts are one second.
async fn with_short_timeouts(task: &Task) -> Fixture {
    let config = Config {
        max_wait: Some(1000),
        ..Config::new()
    };
    Fixture::with(config, feed(&[task])).await
}

#[tokio::test]
async fn slow_request_heads_time_out() {
    let task = Task::new("a").await;
    let fixture = with_short_timeouts(&task).await;
    let mut stream = TcpStream::connect(fixture.http()).await.unwrap();
    stream
        .write_all(b"GET / HTTP/1.1\r\nHost: web.test\r\n")
        .await
        .unwrap();
    let (mut read, mut write) = stream.into_split();
    // Each byte comes in time, but the head never ends.
    let drip = tokio::spawn(async move {
        while write.write_all(b"x").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    let mut response = String::new();
    // It may end with a reset, since the client goes on sending.
    read.read_to_string(&mut response).await.ok();
    assert!(response.starts_with("HTTP/1.1 408"), "{response}");
    drip.await.unwrap();
    assert_eq!(get(fixture.http(), "/").await["task"], "a");
}

#[tokio::test]
async fn silent_clients_time_out() {
    let task = Task::new("a").await;
    let fixture = with_short_timeouts(&task).await;
    assert_eq!(raw(fixture.http(), "").await, "");
    // After a request, too.
    let response = raw(fixture.http(), "GET / HTTP/1.1\r\nHost: web.test\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    // Over HTTP/2, too.
    let client = http2::<Full<Bytes>>(fixture.https()).await;
    until(|| client.is_closed()).await;
    // And in the middle of a body.
    let response = raw(
        fixture.http(),
        "POST / HTTP/1.1\r\nHost: web.test\r\nContent-Length: 9\r\n\r\nbody",
    )
    .await;
    assert!(response.starts_with("HTTP/1.1 408"), "{response}");
}

/// The timeouts apply only to clients. Tasks may be slow, and so may both ends of a WebSocket.
#[tokio::test]
async fn clients_awaiting_response_do_not_time_out() {
    let task = Task::new("a").await;
    let fixture = with_short_timeouts(&task).await;
    let response = fetch(fixture.http(), request("GET", "/late/2500"));
    let mut socket = TcpStream::connect(fixture.http()).await.unwrap();
    let upgrade = "GET /echo HTTP/1.1\r\nHost: web.test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
    socket.write_all(upgrade.as_bytes()).await.unwrap();
    assert!(socket.read(&mut [0; 1024]).await.unwrap() > 0);
    assert_eq!(response.await.status(), StatusCode::OK);
    socket.write_all(b"echo").await.unwrap();
    let mut echo = [0; 4];
    socket.read_exact(&mut echo).await.unwrap();
    assert_eq!(&echo, b"echo");
}

#[tokio::test]
async fn clients_that_do_not_read_time_out() {
    let task = Task::new("a").await;
    let fixture = with_short_timeouts(&task).await;
    let request_text = "GET /bytes/1000000000 HTTP/1.1\r\nHost: web.test\r\n\r\n";
    let mut plain = TcpStream::connect(fixture.http()).await.unwrap();
    plain.write_all(request_text.as_bytes()).await.unwrap();
    let mut secure = tls(fixture.https(), "web.test", &["http/1.1"]).await.unwrap();
    secure.write_all(request_text.as_bytes()).await.unwrap();
    // The gateway closes both connections long before it has sent everything.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let mut left = Vec::new();
    plain.read_to_end(&mut left).await.ok();
    assert!(
        left.starts_with(b"HTTP/1.1 200") && left.len() < 100_000_000,
        "{}",
        left.len()
    );
    left.clear();
    secure.read_to_end(&mut left).await.ok();
    assert!(
        left.starts_with(b"HTTP/1.1 200") && left.len() < 100_000_000,
        "{}",
        left.len()
    );
}

#[tokio::test]
async fn ambiguous_requests_are_rejected() {
    let task = Task::new("a").await;
    let fixture = Fixture::new(feed(&[&task])).await;
    let hidden = "0\r\n\r\nGET /hidden HTTP/1.1\r\nHost: web.test\r\n\r\n";
    let host = "Host: web.test";
    let heads = [
        format!("POST / HTTP/1.1\r\n{host}\r\nContent-Length: 4\r\nTransfer-Encoding: chunked"),
        format!("POST / HTTP/1.1\r\n{host}\r\nTransfer-Encoding: chunked\r\ncontent-length: 4"),
        format!("POST / HTTP/1.1\r\n{host}\r\nTransfer-Encoding: chunked, identity"),
        format!("POST / HTTP/1.1\r\n{host}\r\nTransfer-Encoding: xchunked"),
        format!("POST / HTTP/1.1\r\n{host}\r\nTransfer-Encoding : chunked"),
        format!("POST / HTTP/1.1\r\n{host}\r\nTransfer-Encoding: identity\r\nTransfer-Encoding: chunked"),
        format!("POST / HTTP/1.1\r\n{host}\r\nContent-Length: 4\r\nContent-Length: 5"),
        format!("POST / HTTP/1.1\r\n{host}\r\nContent-Length: 4, 4"),
        format!("POST / HTTP/1.1\r\n{host}\r\nContent-Length: +4"),
        format!("POST / HTTP/1.0\r\n{host}\r\nTransfer-Encoding: chunked"),
        format!("GET / HTTP/1.1\r\n{host}\r\nHost: other.test"),
        format!("GET / HTTP/1.1\r\n{host}@other.test"),
        "GET / HTTP/1.1\r\nAccept: */*".to_owned(),
        format!("GET http://other.test/ HTTP/1.1\r\n{host}"),
        format!("GET path HTTP/1.1\r\n{host}"),
    ];
    for head in heads {
        let response = raw(fixture.http(), &format!("{head}\r\n\r\n{hidden}")).await;
        assert!(response.starts_with("HTTP/1.1 400"), "{head}: {response}");
        assert_eq!(response.matches("HTTP/1.1").count(), 1, "{head}: {response}");
    }
}

#[tokio::test]
async fn request_head_size_is_limited() {
    let task = Task::new("a").await;
    let fixture = Fixture::new(feed(&[&task])).await;
    let with_cookie = |size: usize| {
        let cookie = "x".repeat(size);
        format!("GET / HTTP/1.1\r\nHost: web.test\r\nConnection: close\r\nCookie: {cookie}\r\n\r\n")
    };
    assert!(
        raw(fixture.http(), &with_cookie(40_000))
            .await
            .starts_with("HTTP/1.1 200")
    );
    assert!(
        raw(fixture.http(), &with_cookie(80_000))
            .await
            .starts_with("HTTP/1.1 431")
    );
}

/// An HTTP/2 client can stall a single response or a single request while its connection stays alive.
#[tokio::test]
async fn stalled_http2_requests_time_out() {
    let task = Task::new("a").await;
    let fixture = with_short_timeouts(&task).await;
    let mut client = http2(fixture.https()).await;
    let empty = || BodyExt::boxed(Full::<Bytes>::default());
    let get = |path: &str| {
        Request::get(format!("https://web.test{path}"))
            .body(empty())
            .unwrap()
    };
    let mut events = client.send_request(get("/events")).await.unwrap();
    events.frame().await.unwrap().unwrap();
    // This body never arrives.
    let body = StreamBody::new(futures_util::stream::pending::<Result<Frame<Bytes>, !>>());
    let upload = Request::post("https://web.test/")
        .body(BodyExt::boxed(body))
        .unwrap();
    assert!(client.send_request(upload).await.is_err());
    // The client does not read this response until it is too late.
    let download = client.send_request(get("/bytes/100000000")).await.unwrap();
    tokio::time::sleep(Duration::from_millis(2500)).await;
    assert!(download.into_body().collect().await.is_err());
    // Other requests of the connection go on.
    task.next.notify_one();
    events.frame().await.unwrap().unwrap();
}

/// CVE-2023-44487: requests that are reset at once do not count towards a client's limit of open requests.
#[tokio::test]
async fn rapid_resets_end_the_connection() {
    let task = Task::new("a").await;
    let fixture = Fixture::new(feed(&[&task])).await;
    for pause in [Duration::ZERO, Duration::from_millis(1)] {
        let mut stream = discarding_connection(&fixture).await;
        let mut sent = 0;
        for id in (1..200_001_u32).step_by(2) {
            // One complete request: "GET https://web.test/silent".
            let mut frames = frame(
                1,
                5,
                id,
                &[&b"\x82\x87\x04\x07/silent\x41\x08web.test"[..]].concat(),
            );
            frames.extend(frame(3, 0, id, &8_u32.to_be_bytes()));
            if stream.write_all(&frames).await.and(stream.flush().await).is_err() {
                break;
            }
            sent += 1;
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
        }
        assert!(sent < 100_000, "the gateway took all of them");
        assert_eq!(get(fixture.http(), "/").await["task"], "a");
    }
}

/// CVE-2024-27316: a head in endless CONTINUATION frames, which count for nothing until the head is complete.
#[tokio::test]
async fn endless_continuations_end_the_connection() {
    let task = Task::new("a").await;
    let fixture = Fixture::new(feed(&[&task])).await;
    let mut stream = discarding_connection(&fixture).await;
    stream
        .write_all(&frame(1, 1, 1, b"\x82\x87\x04\x01/\x41\x08web.test"))
        .await
        .unwrap();
    // Each frame has an unknown header of 16 kB.
    let continuation = frame(9, 0, 1, &b"\x00\x01a\x01b".repeat(3000));
    let mut sent = 0;
    while stream
        .write_all(&continuation)
        .await
        .and(stream.flush().await)
        .is_ok()
    {
        sent += continuation.len();
        assert!(sent < 100 << 20, "the gateway took all of it");
    }
    assert_eq!(get(fixture.http(), "/").await["task"], "a");
}

/// Opens an HTTP/2 connection whose client reads and discards all responses.
async fn discarding_connection(fixture: &Fixture) -> impl tokio::io::AsyncWrite + Unpin + use<> {
    let stream = tls(fixture.https(), "web.test", &["h2"]).await.unwrap();
    let (mut read, mut write) = tokio::io::split(stream);
    write.write_all(PREFACE).await.unwrap();
    write.write_all(&frame(4, 0, 0, b"")).await.unwrap();
    tokio::spawn(async move { tokio::io::copy(&mut read, &mut tokio::io::sink()).await.ok() });
    write
}

#[tokio::test]
async fn one_address_cannot_take_all_connections() {
    let task = Task::new("a").await;
    let config = Config {
        connections: 5,
        ..Config::new()
    };
    let fixture = Fixture::with(config, feed(&[&task])).await;
    let mut open = Vec::new();
    for _ in 0..5 {
        open.push(TcpStream::connect(fixture.http()).await.unwrap());
    }
    // Each connection is served, so the gateway has counted them all.
    for stream in &mut open {
        stream
            .write_all(b"GET / HTTP/1.1\r\nHost: web.test\r\n\r\n")
            .await
            .unwrap();
        assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
    }
    let mut more = TcpStream::connect(fixture.http()).await.unwrap();
    assert_eq!(read_until_close(&mut more).await, "", "one too many");
    // Another address is not affected.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
    let mut other = socket
        .connect(format!("127.0.0.1:{}", fixture.http().1).parse().unwrap())
        .await
        .unwrap();
    other
        .write_all(b"GET / HTTP/1.1\r\nHost: web.test\r\nConnection: close\r\n\r\n")
        .await
        .unwrap();
    assert!(read_until_close(&mut other).await.starts_with("HTTP/1.1 200"));
    // A freed slot can be used again.
    drop(open);
    loop {
        let mut stream = TcpStream::connect(fixture.http()).await.unwrap();
        let sent = stream
            .write_all(b"GET / HTTP/1.1\r\nHost: web.test\r\nConnection: close\r\n\r\n")
            .await;
        let mut response = String::new();
        if sent.is_ok() && stream.read_to_string(&mut response).await.is_ok() && !response.is_empty() {
            break;
        }
    }
}
