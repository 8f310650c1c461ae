//! Tests that the gateway counts each request exactly once, under the right router, in its reports to the
//! agent.

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Full};
use skep_gateway::feed::Counts;

use crate::backend::{Task, feed};
use crate::client::{fetch, http2, request};
use crate::stage::{Stage, until};

/// Returns the size of the response body.
async fn get(stage: &Stage, path: &str) -> u64 {
    let response = fetch(stage.http(), request("GET", path)).await;
    response.into_body().collect().await.unwrap().to_bytes().len() as u64
}

#[tokio::test]
async fn each_request_is_counted_once_whichever_worker_has_it() {
    let task = Task::new("a").await;
    let mut stage = Stage::new(feed(&[&task])).await;
    let mut sent = get(&stage, "/bytes/100000").await + get(&stage, "/status/404").await;
    let upload = Request::post("/").header("host", "web.test");
    let response = fetch(stage.http(), upload.body(Full::from(vec![b'x'; 70_000])).unwrap()).await;
    sent += response.into_body().collect().await.unwrap().to_bytes().len() as u64;
    let secure = Request::get("https://web.test/status/500").body(Full::<Bytes>::default());
    let response = http2(stage.https())
        .await
        .send_request(secure.unwrap())
        .await
        .unwrap();
    assert_eq!(response.status(), StatusCode::INTERNAL_SERVER_ERROR);
    drop(response);
    let strange = Request::get("/").header("host", "other.test");
    let response = fetch(stage.http(), strange.body(Full::default()).unwrap()).await;
    assert_eq!(response.status(), StatusCode::NOT_FOUND);

    let old = stage.workers();
    stage.upgrade();
    stage.next_report().await;
    until(|| stage.workers().iter().all(|worker| !old.contains(worker))).await;
    // The routes are sent again, too.
    stage.send_feed(feed(&[&task])).await;
    for _ in 0..10 {
        sent += get(&stage, "/bytes/1").await;
    }
    stage.stop().await;

    let counted = stage.counted().await;
    let answers = |router: &str| counted.get(router).map(|counts| counts.answers);
    assert_eq!(answers("web"), Some([0, 12, 0, 1, 0]));
    assert_eq!(answers("secure"), Some([0, 0, 0, 0, 1]));
    assert_eq!(answers(""), Some([0, 0, 0, 1, 0]), "no router has it");
    assert_eq!(counted.len(), 3);
    let Counts {
        durations, received, ..
    } = counted["web"];
    assert_eq!(
        (durations.iter().sum::<u64>(), received, counted["web"].sent),
        (13, 70_000, sent)
    );
}
