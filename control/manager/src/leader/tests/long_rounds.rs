//! Tests that a long round of a loop leaves the runtime's worker thread to other tasks.

use super::*;
use crate::leader::planner::plan_and_propose;

/// The operating system may run a whole round before it schedules the other thread, so a test has several
/// attempts. A round that keeps the only worker fails all of them.
const ATTEMPTS: usize = 50;

fn large_swarm() -> Leader {
    let ids = Vec::from_iter((0..1000).map(|number| format!("n{number}")));
    Leader::with_nodes(&Vec::from_iter(ids.iter().map(String::as_str)))
}

/// Starts `leader_loop`, and returns the result of `observe` in a task that becomes ready right behind it.
async fn observe_first_round(
    leader_loop: impl Future<Output = ()> + Send + 'static,
    observe: impl FnOnce() -> bool + Send + 'static,
) -> bool {
    let (sender, observed) = tokio::sync::oneshot::channel();
    let running = tokio::spawn(async move {
        tokio::spawn(async move { sender.send(observe()) });
        leader_loop.await;
    });
    let observed = observed.await.unwrap();
    running.abort();
    observed
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn other_tasks_run_while_the_planners_do() {
    for _ in 0..ATTEMPTS {
        let log = large_swarm().log;
        log.create_service();
        if observe_first_round(plan_and_propose(log.clone()), move || log.proposals() == 0).await {
            return;
        }
    }
    panic!("no task ran before the first proposal");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn other_tasks_run_while_assignments_are_computed() {
    for _ in 0..ATTEMPTS {
        let leader = large_swarm();
        let messages = leader.open("n0").opened.messages;
        let before = messages.len();
        let dispatching = dispatcher::feed::dispatch(leader.dispatcher.clone(), leader.log.state());
        if observe_first_round(dispatching, move || messages.len() == before).await {
            return;
        }
    }
    panic!("no task ran before the first assignments");
}
