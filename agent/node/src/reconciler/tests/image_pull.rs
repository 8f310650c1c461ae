//! Tests what becomes of a task whose image pull fails or hangs.

use super::fake_engine::MISSING_IMAGE;
use super::*;

const PULL: &str = "POST /images/create";

fn assign_image(node: &Node, id: &str, image: &str) {
    node.assign(id, Assigned, None);
    node.edit(id, |task| task.spec.container.image = image.to_string());
}

#[tokio::test(start_paused = true)]
async fn a_refused_pull_of_a_missing_image_rejects_the_task_with_the_reason() {
    let node = Node::start(&[]);
    assign_image(&node, "web", MISSING_IMAGE);
    let status = node.reaches("web", TaskState::Rejected, SHORT_TIMEOUT).await;
    assert_eq!(status.err, "No such image: missing:latest (pull access denied)");
    sleep(SEVERAL_LIST_INTERVALS).await;
    assert_eq!(node.engine.changes(), [PULL]);
}

#[tokio::test(start_paused = true)]
async fn only_a_tag_is_pulled_again_and_a_refusal_leaves_the_local_image_in_use() {
    let node = Node::start(&[]);
    node.assign("pinned", Assigned, None);
    node.reaches("pinned", Running, SHORT_TIMEOUT).await;
    assert_eq!(node.engine.count(PULL), 0);
    assign_image(&node, "tagged", "local");
    node.reaches("tagged", Running, SHORT_TIMEOUT).await;
    assert_eq!(node.engine.count(PULL), 1);
}

#[tokio::test(start_paused = true)]
async fn pull_timeout_is_shorter_for_local_image() {
    let node = Node::start(&[]);
    node.engine.script().held.insert(PULL.into());
    assign_image(&node, "has", "local");
    assign_image(&node, "lacks", MISSING_IMAGE);
    sleep(SEVERAL_LIST_INTERVALS).await;
    node.reaches("has", Running, SETTLE_TIME).await;
    node.reaches("lacks", TaskState::Preparing, SETTLE_TIME).await;
    let status = node
        .reaches("lacks", TaskState::Rejected, SEVERAL_LIST_INTERVALS)
        .await;
    let reason = "No such image: missing:latest (the pull made no progress for 60 s)";
    assert_eq!(status.err, reason);
    assert_eq!(node.engine.count(CREATE), 1);
}

#[tokio::test(start_paused = true)]
async fn hung_pull_is_cancelled_when_task_is_withdrawn_or_deleted() {
    let node = Node::start(&[]);
    node.engine.script().held.insert(PULL.into());
    assign_image(&node, "withdrawn", MISSING_IMAGE);
    assign_image(&node, "deleted", MISSING_IMAGE);
    sleep(SHORT_TIMEOUT).await;
    node.set_desired_state("withdrawn", TaskState::Shutdown);
    node.change(|items| items.tasks.retain(|id, _| id != "deleted"));
    node.reaches("withdrawn", TaskState::Shutdown, SHORT_TIMEOUT)
        .await;
    sleep(SEVERAL_LIST_INTERVALS * 2).await;
    assert_eq!(node.engine.changes(), [PULL]);
}

#[tokio::test(start_paused = true)]
async fn hung_pulls_do_not_delay_task_with_local_image() {
    let node = Node::start(&[]);
    node.engine.script().held.insert(PULL.into());
    for n in 0..parallel_starts() {
        assign_image(&node, &format!("stuck{n}"), MISSING_IMAGE);
    }
    sleep(SETTLE_TIME).await;
    node.assign("new", Assigned, None);
    node.reaches("new", Running, SHORT_TIMEOUT).await;
    assert_eq!(node.engine.count(PULL), 1);
}
