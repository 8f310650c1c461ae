//! Checks that everything runs again after all faults have healed.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_model::{NodeState, TaskState};
use skep_orchestrator::state::{ClusterState, mode_of, replicas_of, should_run};
use tokio::time::sleep;

use crate::checks;
use crate::counter::Counter;
use crate::engine::BROKEN;
use crate::host::Host;
use crate::services::Services;
use crate::world::World;

/// Waits until the swarm is healthy. `report_reason` gets the reason why it is not healthy yet.
pub async fn wait(
    world: &World,
    services: &Services,
    counter: &Counter,
    mut report_reason: impl FnMut(String),
) {
    loop {
        let state = checks::newest_state();
        for service in state.services.values() {
            if service.spec.task.container.image.starts_with(BROKEN) {
                services.deploy(world, &service.spec.name, "app").await;
            }
        }
        match check(world, counter).await {
            Ok(()) => return services.check(&checks::newest_state()),
            Err(reason) => report_reason(format!("{reason:#}")),
        }
        sleep(Duration::from_millis(500)).await;
    }
}

async fn check(world: &World, counter: &Counter) -> Result<()> {
    let state = checks::newest_state();
    let mut raft_ids = BTreeSet::new();
    for host in &world.hosts {
        raft_ids.insert(check_host(world, host, &state).with_context(|| format!("h{}", host.id))?);
    }
    raft_ids.remove(&0);
    ensure!(
        checks::voters() == raft_ids,
        "the voters are {:?}, and the managers {raft_ids:?}",
        checks::voters()
    );
    for service in state.services.values() {
        let wanted = match mode_of(&service.spec) {
            "global" => world.hosts.len(),
            _ => replicas_of(&service.spec) as usize,
        };
        let tasks = state.tasks.values().filter(|task| task.service_id == service.id);
        let running = tasks
            .filter(|task| should_run(task) && task.status.state() == TaskState::Running)
            .count();
        ensure!(
            running == wanted,
            "{} has {running} of {wanted} tasks",
            service.spec.name
        );
    }
    for host in world.managers() {
        ensure!(
            counter.read(world, host).await.is_some(),
            "h{host} serves no read"
        );
    }
    Ok(())
}

/// Returns the node's Raft id.
fn check_host(world: &World, host: &Host, state: &ClusterState) -> Result<u64> {
    let node = state
        .nodes
        .get(&host.node_id().context("it is in no swarm")?)
        .context("it has no node")?;
    ensure!(
        node.state() == NodeState::Ready,
        "it is {:?}: {}",
        node.state(),
        node.message
    );
    ensure!(
        host.is_manager() == (host.id < world.plan.managers),
        "it has the wrong role"
    );
    if host.is_manager() {
        let applied = checks::raft_status(host.id)
            .context("its manager does not run")?
            .state
            .index;
        ensure!(
            applied == state.index,
            "it has applied {applied} of {} entries",
            state.index
        );
    }
    let engine = host.engine.lock();
    ensure!(
        checks::stamp_of(node) == Some(engine.stamp),
        "the swarm has an old description of it"
    );
    let own = state.tasks.values().filter(|task| task.node_id == node.id);
    let tasks = own
        .filter(|task| task.status.state() == TaskState::Running)
        .map(|task| task.id.clone());
    let tasks = Vec::from_iter(tasks);
    let mut containers = engine.running_tasks();
    containers.sort();
    ensure!(
        tasks == containers,
        "its running tasks are {tasks:?}, and its containers {containers:?}"
    );
    Ok(node.raft_id)
}
