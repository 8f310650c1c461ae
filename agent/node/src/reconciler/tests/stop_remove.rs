//! Tests when containers are stopped and removed, and what happens if a stop hangs or a removal fails.

use super::*;

const STOP: &str = "POST /containers/web/stop";
const REMOVE: &str = "DELETE /containers/web";

#[tokio::test(start_paused = true)]
async fn hung_stop_is_retried_and_task_is_not_reported_shut_down() {
    let node = Node::start(&[("web", None), ("other", None)]);
    node.engine.script().held.insert(STOP.into());
    node.set_desired_state("web", TaskState::Shutdown);
    sleep(SETTLE_TIME).await;
    node.set_desired_state("other", TaskState::Shutdown);
    node.reaches("other", TaskState::Shutdown, SHORT_TIMEOUT).await;
    sleep(SEVERAL_CHECKS * 2).await;
    assert_eq!(node.engine.count(STOP), 2);
    assert!(!node.channels.statuses.borrow().contains_key("web"));
    node.engine.script().held.clear();
    node.reaches("web", TaskState::Shutdown, SHORT_TIMEOUT).await;
}

#[tokio::test(start_paused = true)]
async fn stop_uses_task_grace_period_or_ten_seconds() {
    let node = Node::start(&[("web", None), ("default", None)]);
    node.engine.script().held.insert(STOP.into());
    node.edit("web", |task| {
        task.spec.container.stop_grace_period = Some(120_000_000_000)
    });
    node.set_desired_state("web", TaskState::Shutdown);
    node.set_desired_state("default", TaskState::Shutdown);
    sleep(Duration::from_secs(120)).await;
    assert_eq!(node.engine.count(STOP), 1);
    let queries = node.engine.script().queries.clone();
    for (call, grace) in [(STOP, "t=120"), ("POST /containers/default/stop", "t=10")] {
        assert!(queries[call].split('&').any(|pair| pair == grace), "{queries:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn failed_removal_is_retried_with_backoff_after_task_is_gone() {
    let node = Node::start(&[("web", Some(Fault::RemoveFails))]);
    node.change(|items| items.tasks.clear());
    sleep(SEVERAL_CHECKS).await;
    let removals = node.engine.count(REMOVE);
    assert!((2..30).contains(&removals), "{removals} removals");
    node.engine.script().faults.clear();
    sleep(SEVERAL_CHECKS).await;
    assert!(node.engine.script().states.is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_unknown_container_stays_until_the_list_of_tasks_is_complete() {
    let node = Node::start(&[("web", None)]);
    node.channels
        .desired
        .send_modify(|desired| desired.complete = false);
    node.change(|items| items.tasks.clear());
    sleep(SEVERAL_CHECKS).await;
    assert_eq!(node.engine.changes(), Vec::<String>::new());
    node.channels
        .desired
        .send_modify(|desired| desired.complete = true);
    sleep(SETTLE_TIME * 2).await;
    assert_eq!(node.engine.changes(), [STOP, REMOVE]);
}
