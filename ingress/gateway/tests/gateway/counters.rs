//! Tests that the gateway counts each request exactly once, under the right router, in its reports to the
//! agent.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Full};
use skep_routing::feed::Counts;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::backend::{Task, feed};
use crate::client::{fetch, http2, request};
use crate::fixture::{Fixture, until};

/// Returns the size of the response body.
async fn get(fixture: &Fixture, path: &str) -> u64 {
    let response = fetch(fixture.http(), request("GET", path)).await;
    response.into_body().collect().await.unwrap().to_bytes().len() as u64
}

#[tokio::test]
async fn requests_are_counted_once_across_workers() {
    let task = Task::new("a").await;
    let mut fixture = Fixture::new(feed(&[&task])).await;
    let mut sent = get(&fixture, "/bytes/100000").await + get(&fixture, "/status/404").await;
    let upload = Request::post("/").header("host", "web.test");
    let response = fetch(
        fixture.http(),
        upload.body(Full::from(vec![b'x'; 70_000])).unwrap(),
    )
    .await;
    sent += response.into_body().collect().await.unwrap().to_bytes().len() as u64;
    let secure = Request::get("https://web.test/status/500").body(Full::<Bytes>::default());
    let response = http2(fixture.https())
        .await
        .send_request(secure.unwrap())
        .await
        .unwrap();
    assert_eq!(response.status(), StatusCode::INTERNAL_SERVER_ERROR);
    drop(response);
    let unrouted = Request::get("/").header("host", "other.test");
    let response = fetch(fixture.http(), unrouted.body(Full::default()).unwrap()).await;
    assert_eq!(response.status(), StatusCode::NOT_FOUND);

    let old = fixture.workers();
    fixture.upgrade();
    fixture.next_report().await;
    until(|| fixture.workers().iter().all(|worker| !old.contains(worker))).await;
    // The routes are sent again, too.
    fixture.send_feed(feed(&[&task])).await;
    for _ in 0..10 {
        sent += get(&fixture, "/bytes/1").await;
    }
    fixture.stop().await;

    let counted = fixture.counted().await;
    let responses = |router: &str| counted.get(router).map(|counts| counts.responses);
    assert_eq!(responses("web"), Some([0, 12, 0, 1, 0]));
    assert_eq!(responses("secure"), Some([0, 0, 0, 0, 1]));
    assert_eq!(responses(""), Some([0, 0, 0, 1, 0]), "no router has it");
    assert_eq!(counted.len(), 3);
    let Counts {
        durations, received, ..
    } = counted["web"];
    assert_eq!(
        (durations.iter().sum::<u64>(), received, counted["web"].sent),
        (13, 70_000, sent)
    );
}

#[tokio::test]
async fn request_is_unanswered_if_its_client_gives_up() {
    let task = Task::new("a").await;
    let mut fixture = Fixture::new(feed(&[&task])).await;
    let mut client = TcpStream::connect(fixture.http()).await.unwrap();
    let silent = b"GET /silent HTTP/1.1\r\nHost: web.test\r\n\r\n";
    client.write_all(silent).await.unwrap();
    // Neither a slow response counts, nor one that the client leaves after its start.
    let mut events = fetch(fixture.http(), request("GET", "/events")).await;
    events.frame().await.unwrap().unwrap();
    get(&fixture, "/late/1000").await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    drop((client, events));
    fixture.stop().await;

    let counts = &fixture.counted().await["web"];
    assert_eq!((counts.responses, counts.unanswered), ([0, 2, 0, 1, 0], 1));
}
