//! Tests that greedy clients cannot lock out other clients. The greedy clients try to use up the gateway's
//! memory, its queue for password checks, and its connections to tasks.

use std::collections::HashSet;

use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;

use crate::backend::{Task, feed, labelled};
use crate::client::{PREFACE, frame, next_frame, read_until_close, tls};
use crate::fixture::{Config, Fixture};

const MIB: u64 = 1 << 20;

async fn with_memory_limit(task: &Task, memory: u64) -> Fixture {
    let config = Config {
        memory: Some(memory),
        ..Config::new()
    };
    Fixture::with(config, feed(&[task])).await
}

/// Sends `text` from the address 127.0.0.`client`.
async fn send(fixture: &Fixture, client: u8, text: &str) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, client], 0).into()).unwrap();
    let mut stream = socket
        .connect(([127, 0, 0, 1], fixture.http().1).into())
        .await
        .unwrap();
    stream.write_all(text.as_bytes()).await.unwrap();
    stream
}

fn get(path: &str, header: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: web.test\r\nConnection: close\r\n{header}\r\n")
}

async fn websocket(fixture: &Fixture, client: u8) -> TcpStream {
    let upgrade = "GET /echo HTTP/1.1\r\nHost: web.test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
    let mut socket = send(fixture, client, upgrade).await;
    assert!(socket.read(&mut [0; 1024]).await.unwrap() > 0);
    socket
}

async fn echoes(socket: &mut TcpStream) -> bool {
    socket.write_all(b"echo").await.is_ok() && socket.read_exact(&mut [0; 4]).await.is_ok()
}

/// Returns the worker's peak memory in bytes, without the program itself.
fn peak(fixture: &Fixture) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", fixture.workers()[0])).unwrap();
    let bytes = |name| {
        let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024
    };
    bytes("VmHWM:") - bytes("RssFile:")
}

#[tokio::test]
async fn stalled_readers_stay_within_memory_limit() {
    let task = Task::new("a").await;
    let fixture = with_memory_limit(&task, 64 * MIB).await;
    let mut quiet = websocket(&fixture, 2).await;
    let mut open = Vec::new();
    for _ in 0..8 {
        // A full gateway may end any connection of this client, also a new one.
        let Ok(mut stream) = tls(fixture.https(), "web.test", &["h2"]).await else {
            continue;
        };
        // The window of each stream is 0.
        let mut frames = [PREFACE, &frame(4, 0, 0, b"\0\x04\0\0\0\0")].concat();
        let mut waiting: HashSet<u32> = (1..200).step_by(2).collect();
        for id in (1..200).step_by(2) {
            frames.extend(frame(
                1,
                5,
                id,
                b"\x82\x87\x04\x0f/bytes/90000000\x41\x08web.test",
            ));
        }
        if stream.write_all(&frames).await.is_err() {
            continue;
        }
        // Each request gets the head of its response, or is reset.
        while !waiting.is_empty()
            && let Some((_, id, _)) = next_frame(&mut stream).await
        {
            waiting.remove(&id);
        }
        open.push(stream);
    }
    let download = read_until_close(&mut send(&fixture, 3, &get("/bytes/5000000", "")).await).await;
    assert!(download.len() > 5_000_000, "{}", download.len());
    assert!(echoes(&mut quiet).await);
    let peak_bytes = peak(&fixture);
    assert!(peak_bytes < 64 * MIB, "{} MiB", peak_bytes / MIB);
    assert!(fixture.log().contains("the gateway is full"));
}

/// Each byte of these heads stands for a header.
#[tokio::test]
async fn bursts_of_large_heads_stay_within_memory_limit() {
    let task = Task::new("a").await;
    let fixture = with_memory_limit(&task, 64 * MIB).await;
    let start = b"\x82\x86\x04\x07/silent\x01\x08web.test".as_slice();
    let mut frames = [
        PREFACE,
        &frame(4, 0, 0, b""),
        &frame(1, 5, 1, &[start, b"\x40\x01a\x00"].concat()),
    ]
    .concat();
    for id in (3..100).step_by(2) {
        frames.extend(frame(1, 5, id, &[start, &[0xbe; 1900]].concat()));
    }
    let mut open = Vec::new();
    for _ in 0..20 {
        let mut stream = send(&fixture, 2, "").await;
        stream.write_all(&frames).await.unwrap();
        open.push(stream);
    }
    for mut stream in open {
        while next_frame(&mut stream).await.is_some_and(|(_, id, _)| id != 99) {}
    }
    let peak_bytes = peak(&fixture);
    assert!(peak_bytes < 64 * MIB, "{} MiB", peak_bytes / MIB);
}

#[tokio::test]
async fn full_gateway_evicts_to_admit_new_clients() {
    let task = Task::new("a").await;
    // This is enough memory for about fifty WebSockets.
    let mut fixture = with_memory_limit(&task, 20 * MIB).await;
    let mut modest = websocket(&fixture, 2).await;
    let mut greedy = Vec::new();
    for number in 0..80 {
        greedy.push(websocket(&fixture, 10 + number % 4).await);
    }
    let response = read_until_close(&mut send(&fixture, 3, &get("/", "")).await).await;
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    assert!(
        echoes(&mut modest).await,
        "it waited longest, but has no more than its share"
    );
    assert!(!echoes(&mut greedy[0]).await && echoes(&mut greedy[79]).await);
    drop((modest, greedy));
    fixture.stop().await;
    let counted = fixture.counted().await;
    assert_eq!(
        counted["web"].responses.iter().sum::<u64>(),
        82,
        "evicted requests are counted too"
    );
}

#[tokio::test]
async fn wrong_passwords_of_one_address_do_not_hold_up_others() {
    let task = Task::new("a").await;
    let users = format!("user:{}", bcrypt::hash("secret", 8).unwrap());
    let labels = [
        ("traefik.http.routers.web.middlewares", "auth"),
        ("traefik.http.middlewares.auth.basicauth.users", &users[..]),
    ];
    let fixture = Fixture::new(labelled(&task, &labels)).await;
    let mut guesses = JoinSet::new();
    for _ in 0..60 {
        let mut stream = send(
            &fixture,
            2,
            &get("/", "Authorization: Basic dXNlcjp3cm9uZw==\r\n"),
        )
        .await;
        guesses.spawn(async move { read_until_close(&mut stream).await });
    }
    assert!(
        guesses
            .join_next()
            .await
            .unwrap()
            .unwrap()
            .starts_with("HTTP/1.1 401")
    );
    let login = get("/", "Authorization: Basic dXNlcjpzZWNyZXQ=\r\n");
    assert!(
        read_until_close(&mut send(&fixture, 3, &login).await)
            .await
            .starts_with("HTTP/1.1 200")
    );
    while guesses.try_join_next().is_some() {}
    assert!(guesses.len() > 20, "the login waited behind the guesses");
}

#[tokio::test]
async fn unread_responses_do_not_block_upstream_connection() {
    let task = Task::new("a").await;
    let label = [("traefik.http.services.web.loadbalancer.server.scheme", "h2c")];
    let fixture = Fixture::new(labelled(&task, &label)).await;
    let stream = tls(fixture.https(), "web.test", &["h2"]).await.unwrap();
    let mut options = hyper::client::conn::http2::Builder::new(TokioExecutor::new());
    options.initial_stream_window_size(65_536);
    let (mut client, connection) = options.handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let get = |size: u32| {
        Request::get(format!("https://web.test/bytes/{size}"))
            .body(Full::<Bytes>::default())
            .unwrap()
    };
    let mut stuck = Vec::new();
    for _ in 0..8 {
        stuck.push(client.send_request(get(10_000_000)).await.unwrap());
    }
    let other = client.send_request(get(10_000_000)).await.unwrap();
    other.into_body().collect().await.unwrap();
    // The other response did not have to wait until the gateway gave up on the first ones.
    stuck.remove(0).into_body().collect().await.unwrap();
}
