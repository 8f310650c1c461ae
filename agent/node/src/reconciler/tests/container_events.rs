//! Tests how events and inspections combine into what the reconciler knows about a container.

use serde_json::json;

use super::*;

const INSPECT: &str = "GET /containers/web/json";

#[tokio::test(start_paused = true)]
async fn exit_event_ends_task_while_inspections_hang() {
    let node = Node::start(&[("web", None)]);
    sleep(SETTLE_TIME).await;
    node.engine.script().held.insert(INSPECT.into());
    node.engine.script().set("web", "exited", "die");
    let status = node.reaches("web", Failed, SHORT_TIMEOUT).await;
    assert_eq!(status.err, "task: non-zero exit (137)");
}

#[tokio::test(start_paused = true)]
async fn stale_inspection_does_not_hide_exit() {
    let node = Node::start(&[("web", None)]);
    sleep(SETTLE_TIME).await;
    node.engine.script().late.insert(INSPECT.into());
    node.engine.script().set("web", "running", "rename");
    sleep(SETTLE_TIME).await;
    node.engine.script().set("web", "exited", "die");
    sleep(SETTLE_TIME).await;
    node.engine.script().late.clear();
    // The next list comes too late to reveal the exit.
    node.reaches("web", Failed, SHORT_TIMEOUT).await;
}

#[tokio::test(start_paused = true)]
async fn non_task_containers_are_not_listed_or_inspected() {
    let node = Node::start(&[]);
    sleep(SETTLE_TIME).await;
    let event = json!({"Type": "container", "Action": "start", "Actor": {"ID": "plain"}});
    node.engine.script().followers[0].send(event).unwrap();
    sleep(SETTLE_TIME).await;
    assert_eq!(node.engine.count("GET /containers/plain/json"), 0);
    assert_eq!(node.engine.count("GET /events"), 1);
    let query = node.engine.script().queries["GET /containers/json"].clone();
    assert!(
        query.contains(skep_docker::engine::create::label::TASK_ID),
        "{query}"
    );
}
