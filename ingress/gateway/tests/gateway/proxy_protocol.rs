//! Tests who may send a PROXY header, and which limits then apply. `tests/tests/web/load_balancer.rs` tests
//! with HAProxy.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::backend::{Task, feed};
use crate::client::{raw, read_until_close};
use crate::fixture::{Config, Fixture, until};

const HEADER: &str = "PROXY TCP4 203.0.113.7 192.0.2.1 4711 80\r\n";
const REQUEST: &str =
    "GET / HTTP/1.1\r\nHost: web.test\r\nX-Forwarded-For: 10.9.9.9\r\nConnection: close\r\n\r\n";

async fn trusting(network: &str, config: Config, task: &Task) -> Fixture {
    let mut feed = feed(&[task]);
    feed.settings
        .insert("skep.gateway.trusted-ips".into(), network.into());
    Fixture::with(config, feed).await
}

async fn send(fixture: &Fixture, text: &str) -> TcpStream {
    let mut stream = TcpStream::connect(fixture.http()).await.unwrap();
    stream.write_all(text.as_bytes()).await.unwrap();
    stream
}

#[tokio::test]
async fn split_header_sets_client_without_trusting_it() {
    let task = Task::new("a").await;
    let fixture = trusting("127.0.0.1", Config::new(), &task).await;
    let mut stream = send(&fixture, &HEADER[..2]).await;
    for chunk in [&HEADER[2..20], &HEADER[20..], REQUEST] {
        tokio::time::sleep(Duration::from_millis(50)).await;
        stream.write_all(chunk.as_bytes()).await.unwrap();
    }
    let response = read_until_close(&mut stream).await;
    assert!(
        response.contains(r#""x-forwarded-for":["203.0.113.7"]"#),
        "{response}"
    );
}

#[tokio::test]
async fn a_header_from_another_address_is_refused() {
    let task = Task::new("a").await;
    let fixture = trusting("10.0.0.0/8", Config::new(), &task).await;
    let response = raw(fixture.http(), &format!("{HEADER}{REQUEST}")).await;
    assert!(response.starts_with("HTTP/1.1 400"), "{response}");
}

#[tokio::test]
async fn invalid_and_truncated_headers_close_the_connection() {
    let task = Task::new("a").await;
    let fixture = trusting("127.0.0.1", Config::new(), &task).await;
    let mut invalid = send(&fixture, &format!("PROXY TCP4 x\r\n{REQUEST}")).await;
    assert!(invalid.read_u8().await.is_err());
    until(|| fixture.log().contains("invalid PROXY protocol header")).await;
    let mut truncated = send(&fixture, "PROXY TCP4").await;
    truncated.shutdown().await.unwrap();
    assert!(truncated.read_u8().await.is_err());
}

#[tokio::test]
async fn a_slow_header_times_out() {
    let task = Task::new("a").await;
    let fixture = trusting(
        "127.0.0.1",
        Config {
            max_wait: Some(200),
            ..Config::new()
        },
        &task,
    )
    .await;
    assert!(send(&fixture, "PROXY TCP4").await.read_u8().await.is_err());
}

#[tokio::test]
async fn connections_count_for_the_client_in_the_header() {
    let task = Task::new("a").await;
    let fixture = trusting(
        "127.0.0.1",
        Config {
            connections: 1,
            ..Config::new()
        },
        &task,
    )
    .await;
    let request = format!("{HEADER}GET / HTTP/1.1\r\nHost: web.test\r\n\r\n");
    let mut first = send(&fixture, &request).await;
    first.read_u8().await.unwrap();
    assert!(send(&fixture, &request).await.read_u8().await.is_err());
    let mut other = send(&fixture, &request.replace("113.7", "113.8")).await;
    other.read_u8().await.unwrap();
}

#[tokio::test]
async fn a_header_from_a_container_is_refused() {
    let task = Task::new("a").await;
    let mut feed = feed(&[&task]);
    feed.settings
        .insert("skep.gateway.trusted-ips".into(), "127.0.0.0/8".into());
    feed.internal_networks = vec!["127.0.0.0/24".parse().unwrap()];
    let fixture = Fixture::with(Config::new(), feed).await;
    let response = raw(fixture.http(), &format!("{HEADER}{REQUEST}")).await;
    assert!(response.starts_with("HTTP/1.1 400"), "{response}");
}
