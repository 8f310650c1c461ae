//! Checks that everything runs again after all faults have healed, and that the swarm counts as healthy only
//! if that is true.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_api::Membership;
use skep_manager::Clock;
use skep_model::api::condition::{Condition, State};
use skep_model::api::finding::FindingId;
use skep_model::{NodeState, TaskState};
use skep_orchestrator::conditions::{Evidence, evaluate};
use skep_orchestrator::state::{ClusterState, mode_of, replicas_of, should_run};
use tokio::time::{Instant, sleep};

use crate::checks;
use crate::counter::Counter;
use crate::engine::BROKEN;
use crate::host::Host;
use crate::services::Services;
use crate::world::World;

/// How long the conditions may lag behind the hosts. A node refreshes its description every minute.
const MAX_EVIDENCE_AGE: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the conditions of each manager that runs, from that manager's own state and evidence.
fn views(world: &World) -> Vec<Vec<Condition>> {
    let view = |host: &Host| {
        let Membership::Manager(_, manager) = host.membership()? else {
            return None;
        };
        let state = manager.state().borrow().clone();
        let is_stale = manager.leader().borrow().is_none();
        let raft_ids = state.nodes.values().map(|node| node.raft_id);
        let evidence = Evidence {
            now: Clock::default().now_s(),
            is_stale,
            reachable_managers: raft_ids
                .filter(|id| *id != 0 && manager.is_reachable(*id))
                .collect(),
            ..Evidence::default()
        };
        Some(evaluate(&state, &evidence))
    };
    world.hosts.iter().filter_map(view).collect()
}

/// Whether some manager says that everything works. The notice of a past rollback is ignored, because it
/// would excuse every later fault.
fn counts_as_healthy(world: &World) -> bool {
    let works = |condition: &Condition| match &condition.state {
        State::Working => true,
        State::Failing { findings } => findings.iter().all(|finding| finding.id == FindingId::Update),
        State::Starting | State::Unknown { .. } => false,
    };
    views(world).iter().any(|view| view.iter().all(works))
}

/// Call this whenever the model's checks fail. `since` is the time from which the swarm has counted as
/// healthy nevertheless.
fn assert_is_noticed(world: &World, since: &mut Option<Instant>, reason: &str) {
    *since = counts_as_healthy(world).then(|| since.unwrap_or_else(Instant::now));
    assert!(
        since.is_none_or(|since| since.elapsed() < MAX_EVIDENCE_AGE),
        "the swarm counts as healthy, but {reason}"
    );
}

/// Waits until every manager that runs shows the object as failing or unknown. The caller has caused a
/// lasting fault. A published port goes by the name of its service.
pub async fn wait_until_noticed(world: &World, kind: &str, object: &str) {
    let shows_fault = |condition: &Condition| {
        condition.kind == kind
            && condition.object.split(':').next() == Some(object)
            && !condition.is_healthy()
    };
    let start = Instant::now();
    loop {
        let views = views(world);
        if !views.is_empty() && views.iter().all(|view| view.iter().any(shows_fault)) {
            return;
        }
        assert!(
            start.elapsed() < MAX_EVIDENCE_AGE,
            "the {kind} {object:?} counts as healthy during a fault"
        );
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the swarm is healthy. `report_reason` gets the reason why it is not healthy yet.
pub async fn wait(
    world: &World,
    services: &Services,
    counter: &Counter,
    mut report_reason: impl FnMut(String),
) {
    let mut unnoticed_since = None;
    loop {
        let state = checks::newest_state();
        for service in state.services.values() {
            if service.spec.task.container.image.starts_with(BROKEN) {
                services.deploy(world, &service.spec.name, "app").await;
            }
        }
        match check(world, counter).await {
            Ok(()) => return services.check(&checks::newest_state()),
            Err(reason) => {
                let reason = format!("{reason:#}");
                assert_is_noticed(world, &mut unnoticed_since, &reason);
                report_reason(reason);
            }
        }
        sleep(POLL_INTERVAL).await;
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
