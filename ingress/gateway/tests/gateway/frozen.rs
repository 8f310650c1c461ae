//! Tests that the supervisor replaces a frozen worker, and no other.

use std::time::Duration;

use http_body_util::BodyExt;
use nix::sys::signal::{Signal, kill};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::sleep;

use crate::backend::{Task, feed};
use crate::client::{fetch, get, request};
use crate::fixture::{Config, Fixture, until};

const MAX_SILENCE: Duration = Duration::from_secs(5);
/// After this time, the supervisor has noticed a worker without heartbeats.
const LONG_ENOUGH: Duration = Duration::from_secs(8);
const FROZEN: &str = "the worker is frozen";

async fn start(task: &Task) -> Fixture {
    let config = Config {
        max_silence: MAX_SILENCE,
        connections: 4,
        ..Config::new()
    };
    let fixture = Fixture::with(config, feed(&[task])).await;
    assert_eq!(get(fixture.http(), "/").await["task"], "a");
    // The worker serves a moment before it sends its first heartbeat.
    sleep(Duration::from_secs(1)).await;
    fixture
}

#[tokio::test]
async fn stopped_gateway_serves_again() {
    let task = Task::new("a").await;
    let fixture = start(&task).await;
    let old = fixture.workers()[0];
    for process in [fixture.supervisor(), old] {
        kill(process, Signal::SIGSTOP).unwrap();
    }
    until(|| fixture.log().contains(FROZEN)).await;
    assert_eq!(get(fixture.http(), "/").await["task"], "a");
    until(|| !fixture.workers().contains(&old)).await;
}

#[tokio::test]
async fn frozen_worker_stays_until_its_successor_has_routes() {
    let task = Task::new("a").await;
    let fixture = start(&task).await;
    let old = fixture.workers()[0];
    std::fs::remove_file(fixture.dir.path().join("feed.sock")).unwrap();
    kill(old, Signal::SIGSTOP).unwrap();
    until(|| fixture.log().contains("cannot be reached")).await;
    kill(old, Signal::SIGCONT).unwrap();
    assert_eq!(get(fixture.http(), "/").await["task"], "a");
}

#[tokio::test]
async fn busy_worker_at_its_limit_is_not_replaced() {
    let task = Task::new("a").await;
    let fixture = start(&task).await;
    let old = fixture.workers();
    let mut held = Vec::new();
    for _ in 0..8 {
        held.push(TcpStream::connect(fixture.http()).await.unwrap());
    }
    for _ in 0..LONG_ENOUGH.as_millis() / 10 {
        drop(TcpStream::connect(fixture.http()).await.unwrap());
        sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(fixture.workers(), old);
    assert!(!fixture.log().contains(FROZEN));
}

#[tokio::test]
async fn busy_worker_on_a_starved_cpu_is_not_replaced() {
    let task = Task::new("a").await;
    let config = Config {
        max_silence: MAX_SILENCE,
        ..Config::new()
    };
    let fixture = Fixture::with(config, feed(&[&task])).await;
    assert_eq!(get(fixture.http(), "/").await["task"], "a");
    let worker = fixture.workers()[0];
    // The gateway answers these requests itself, so each connection keeps its thread busy for long.
    let requests = b"GET / HTTP/1.1\r\nHost: unknown.test\r\n\r\n".repeat(500);
    kill(worker, Signal::SIGSTOP).unwrap();
    let mut held = Vec::new();
    for _ in 0..300 {
        let mut stream = TcpStream::connect(fixture.http()).await.unwrap();
        stream.write_all(&requests).await.unwrap();
        held.push(stream);
    }
    for _ in 0..30 {
        kill(worker, Signal::SIGCONT).unwrap();
        sleep(Duration::from_millis(15)).await;
        kill(worker, Signal::SIGSTOP).unwrap();
        sleep(Duration::from_millis(400)).await;
        assert!(!fixture.log().contains(FROZEN));
    }
}

/// Stops the worker that `start_worker` causes, while it waits for the agent. Returns once it is gone.
async fn freeze_before_ready(fixture: &Fixture, start_worker: impl FnOnce()) {
    let old = fixture.workers()[0];
    let [socket, hidden] = ["feed.sock", "hidden.sock"].map(|name| fixture.dir.path().join(name));
    std::fs::rename(&socket, &hidden).unwrap();
    start_worker();
    until(|| fixture.log().contains("cannot be reached")).await;
    let new = fixture.workers().into_iter().find(|id| *id != old).unwrap();
    kill(new, Signal::SIGSTOP).unwrap();
    std::fs::rename(&hidden, &socket).unwrap();
    until(|| !fixture.workers().contains(&new)).await;
}

#[tokio::test]
async fn worker_that_freezes_before_it_is_ready_is_replaced() {
    let task = Task::new("a").await;
    let fixture = start(&task).await;
    freeze_before_ready(&fixture, || kill(fixture.workers()[0], Signal::SIGKILL).unwrap()).await;
    assert_eq!(get(fixture.http(), "/").await["task"], "a");
}

#[tokio::test]
async fn frozen_successor_does_not_block_an_upgrade() {
    let task = Task::new("a").await;
    let fixture = start(&task).await;
    freeze_before_ready(&fixture, || fixture.upgrade()).await;
    until(|| fixture.log().contains("has taken over")).await;
    assert_eq!(get(fixture.http(), "/").await["task"], "a");
}

#[tokio::test]
async fn worker_that_waits_for_the_agent_is_not_called_frozen() {
    let task = Task::new("a").await;
    let fixture = start(&task).await;
    std::fs::remove_file(fixture.dir.path().join("feed.sock")).unwrap();
    kill(fixture.workers()[0], Signal::SIGKILL).unwrap();
    until(|| fixture.log().contains("is not ready yet")).await;
    assert!(!fixture.log().contains(FROZEN));
}

#[tokio::test]
async fn draining_worker_is_not_killed() {
    let task = Task::new("a").await;
    let fixture = start(&task).await;
    let mut events = fetch(fixture.http(), request("GET", "/events")).await;
    events.frame().await.unwrap().unwrap();
    fixture.upgrade();
    until(|| fixture.log().contains("has taken over")).await;
    sleep(LONG_ENOUGH).await;
    task.next.notify_one();
    let data = events.frame().await.unwrap().unwrap().into_data().unwrap();
    assert_eq!(data, "data: 1\n\n");
    assert!(!fixture.log().contains(FROZEN));
}
