//! Tests that clients do not notice when workers are replaced.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use http_body_util::BodyExt;
use nix::sys::signal::{Signal, kill};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::backend::{Task, feed};
use crate::client::{fetch, get, http2, json_body, read_until_close, request};
use crate::fixture::{Fixture, until};

#[tokio::test]
async fn upgrade_loses_no_request_or_connection() {
    let task = Task::new("a").await;
    let mut fixture = Fixture::new(feed(&[&task])).await;
    let old = fixture.workers();
    // The load: a long download, an idle keep-alive connection, and a steady stream of new clients.
    let mut events = fetch(fixture.http(), request("GET", "/events")).await;
    events.frame().await.unwrap().unwrap();
    let mut waiting = TcpStream::connect(fixture.http()).await.unwrap();
    let again = b"GET / HTTP/1.1\r\nHost: web.test\r\n\r\n";
    waiting.write_all(again).await.unwrap();
    assert!(waiting.read(&mut [0; 4096]).await.unwrap() > 0);
    let address = fixture.http();
    let is_over = Arc::new(AtomicBool::new(false));
    let until_over = is_over.clone();
    let clients = tokio::spawn(async move {
        let mut served = 0;
        while !until_over.load(Ordering::Relaxed) {
            assert_eq!(get(address, "/").await["task"], "a");
            served += 1;
        }
        served
    });

    fixture.upgrade();
    // The new worker gets the routes, and then the old one is signalled to exit.
    fixture.next_report().await;
    until(|| fixture.workers().len() == 2).await;
    let closed = get_closed(&mut waiting, again).await;
    assert!(closed.to_lowercase().contains("connection: close"), "{closed}");
    task.next.notify_one();
    assert_eq!(
        events.frame().await.unwrap().unwrap().into_data().unwrap(),
        "data: 1\n\n"
    );
    is_over.store(true, Ordering::Relaxed);
    assert!(clients.await.unwrap() > 0);

    drop(events);
    until(|| fixture.workers().len() == 1).await;
    assert_ne!(fixture.workers(), old);
    assert_eq!(get(fixture.http(), "/").await["task"], "a");
}

/// Repeats a request on one connection, until the gateway closes it after a response.
async fn get_closed(stream: &mut TcpStream, request: &[u8]) -> String {
    loop {
        stream.write_all(request).await.unwrap();
        let mut response = vec![0; 4096];
        let size = stream.read(&mut response).await.unwrap();
        let response = String::from_utf8_lossy(&response[..size]).into_owned();
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        if response.to_lowercase().contains("connection: close") {
            return response + &read_until_close(stream).await;
        }
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn broken_program_does_not_replace_worker() {
    let task = Task::new("a").await;
    let fixture = Fixture::new(feed(&[&task])).await;
    let old = fixture.workers();
    let program = fixture.dir.path().join("program");
    std::fs::remove_file(&program).unwrap();
    std::fs::copy("/bin/false", &program).unwrap();
    // The supervisor checks every second.
    tokio::time::sleep(std::time::Duration::from_millis(2500)).await;
    assert_eq!(fixture.workers(), old);
    assert_eq!(get(fixture.http(), "/").await["task"], "a");
}

#[tokio::test]
async fn no_connection_is_refused_while_a_worker_starts_again() {
    let task = Task::new("a").await;
    let mut fixture = Fixture::new(feed(&[&task])).await;
    let old = fixture.workers()[0];
    kill(old, Signal::SIGKILL).unwrap();
    // The response comes from the next worker, and the client does not notice.
    assert_eq!(get(fixture.http(), "/").await["task"], "a");
    assert_eq!(fixture.next_report().await["applied"], true);
    assert_ne!(fixture.workers()[0], old);
}

#[tokio::test]
async fn shutdown_drains_requests() {
    let task = Task::new("a").await;
    let mut fixture = Fixture::new(feed(&[&task])).await;
    let mut events = fetch(fixture.http(), request("GET", "/events")).await;
    events.frame().await.unwrap().unwrap();
    let mut client = http2(fixture.https()).await;
    let secure = || {
        http::Request::get("https://web.test/")
            .body(http_body_util::Full::<bytes::Bytes>::default())
            .unwrap()
    };
    json_body(client.send_request(secure()).await.unwrap()).await;
    let address = fixture.http();
    let stop = tokio::spawn(async move { fixture.stop().await });
    // New connections are refused, and HTTP/2 clients are told to leave.
    while TcpStream::connect(address).await.is_ok() {}
    until(|| client.is_closed()).await;
    task.next.notify_one();
    assert_eq!(
        events.frame().await.unwrap().unwrap().into_data().unwrap(),
        "data: 1\n\n"
    );
    drop(events);
    stop.await.unwrap();
}

#[tokio::test]
async fn gateway_keeps_serving_without_agent() {
    let task = Task::new("a").await;
    let fixture = Fixture::new(feed(&[&task])).await;
    std::fs::remove_file(fixture.dir.path().join("feed.sock")).unwrap();
    assert_eq!(get(fixture.http(), "/").await["task"], "a");
}
