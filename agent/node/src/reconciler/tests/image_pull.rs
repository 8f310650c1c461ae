//! Tests what becomes of a task whose image pull fails or hangs.

use skep_model::PeerAssignment;

use super::fake_engine::{MISSING_IMAGE, PULLED_IMAGE};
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
    sleep(SEVERAL_CHECKS).await;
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
async fn tasks_that_are_assigned_together_share_an_inspection_of_their_image() {
    const INSPECT: &str = "GET /images/local/json";
    let node = Node::start(&[]);
    sleep(SETTLE_TIME).await;
    node.engine.script().delay = Duration::from_millis(50);
    for (count, ids) in [(1, ["a", "b", "c"]), (2, ["d", "e", "f"])] {
        ids.iter().for_each(|id| assign_image(&node, id, "local"));
        for id in ids {
            node.reaches(id, Running, SHORT_TIMEOUT).await;
        }
        assert_eq!(node.engine.count(INSPECT), count);
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_pull_is_skipped_for_a_local_image_and_otherwise_retried_for_longer() {
    let node = Node::start(&[]);
    node.engine.script().held.insert(PULL.into());
    assign_image(&node, "has", "local");
    assign_image(&node, "lacks", MISSING_IMAGE);
    sleep(SEVERAL_CHECKS).await;
    node.reaches("has", Running, SETTLE_TIME).await;
    node.reaches("lacks", TaskState::Preparing, SETTLE_TIME).await;
    sleep(SEVERAL_CHECKS * 4).await;
    let status = node.reaches("lacks", TaskState::Preparing, SETTLE_TIME).await;
    assert_eq!(
        status.err,
        "the pull of missing:latest made no progress for 120 s"
    );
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
    sleep(SEVERAL_CHECKS * 2).await;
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

#[tokio::test(start_paused = true)]
async fn a_task_waits_for_a_local_image_until_the_node_that_has_it_is_down() {
    let node = Node::start(&[]);
    let mut peer = PeerAssignment {
        node_id: "source".into(),
        ready: true,
        ..PeerAssignment::default()
    };
    node.change(|items| items.put(peer.clone()));
    assign_image(&node, "web", MISSING_IMAGE);
    node.edit("web", |task| {
        let local = task.spec.container.local_image.get_or_insert_default();
        local.reference = MISSING_IMAGE.to_string();
        local.nodes = vec!["source".into()];
    });
    sleep(SEVERAL_CHECKS).await;
    let status = node.reaches("web", TaskState::Preparing, SETTLE_TIME).await;
    assert!(status.err.contains("no connection"), "{status:?}");
    peer.ready = false;
    node.change(|items| items.put(peer));
    node.reaches("web", TaskState::Rejected, SEVERAL_CHECKS).await;
}

#[tokio::test(start_paused = true)]
async fn an_update_waits_a_minute_for_the_registry_and_reports_a_fallback() {
    let node = Node::start(&[]);
    let update = |id| {
        assign_image(&node, id, "local");
        node.edit(id, |task| task.needs_newest_image = true);
    };
    update("unpublished");
    assert_eq!(node.reaches("unpublished", Running, SHORT_TIMEOUT).await.err, "");
    node.engine.script().held.insert(PULL.into());
    assign_image(&node, "restarted", "local");
    assert_eq!(
        node.reaches("restarted", Running, SHORT_TIMEOUT * 2).await.err,
        ""
    );
    update("updated");
    sleep(SEVERAL_CHECKS).await;
    node.reaches("updated", TaskState::Preparing, SETTLE_TIME).await;
    let status = node.reaches("updated", Running, SEVERAL_CHECKS).await;
    assert!(status.err.starts_with("uses the cached image"), "{status:?}");
}

#[tokio::test(start_paused = true)]
async fn a_first_task_waits_only_for_the_registry_that_its_image_came_from() {
    let node = Node::start(&[]);
    node.engine.script().held.insert(PULL.into());
    for (id, image) in [("loaded", "local"), ("first", PULLED_IMAGE)] {
        assign_image(&node, id, image);
        node.edit(id, |task| task.is_first = true);
    }
    assert_eq!(node.reaches("loaded", Running, SHORT_TIMEOUT * 2).await.err, "");
    sleep(SEVERAL_CHECKS).await;
    node.reaches("first", TaskState::Preparing, SETTLE_TIME).await;
    assert_eq!(
        node.reaches("first", Running, SEVERAL_CHECKS).await.err,
        "uses the cached image: the pull of pulled:latest made no progress for 60 s"
    );
}

#[tokio::test(start_paused = true)]
async fn each_fallback_to_an_image_from_a_registry_is_reported() {
    let node = Node::start(&[]);
    for (id, is_update) in [("updated", true), ("restarted", false)] {
        assign_image(&node, id, PULLED_IMAGE);
        node.edit(id, |task| task.needs_newest_image = is_update);
        assert_eq!(
            node.reaches(id, Running, SHORT_TIMEOUT).await.err,
            "uses the cached image: cannot pull pulled:latest (pull access denied)"
        );
    }
    node.engine.script().held.insert(PULL.into());
    for (id, timeout) in [("timed-out", SHORT_TIMEOUT * 2), ("skipped", SHORT_TIMEOUT)] {
        assign_image(&node, id, PULLED_IMAGE);
        assert_eq!(
            node.reaches(id, Running, timeout).await.err,
            "uses the cached image: the pull of pulled:latest made no progress for 5 s"
        );
    }
    assert_eq!(node.engine.count(PULL), 3);
}
