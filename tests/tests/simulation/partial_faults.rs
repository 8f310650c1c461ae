//! Faults that break a host only in part. The swarm must make progress while such a fault lasts: the healthy
//! managers take writes, the healthy nodes stay ready, and each service has its replicas on them.

use std::time::Duration;

use serde_json::json;
use skep_model::{NodeState, TaskState};
use skep_orchestrator::state::{mode_of, replicas_of, should_run};
use tokio::time::{Instant, sleep};

use crate::kernel::HostId;
use crate::network::LinkFault;
use crate::world::World;
use crate::{checks, faults};

/// A leader that cannot work is replaced within this time.
const FAILOVER_TIME: Duration = Duration::from_secs(30);
/// The tasks of a broken node are replaced within this time after the failover.
const REPLACEMENT_TIME: Duration = Duration::from_secs(70);
/// The faults outlast the checks, unless writes are slow.
const FAULT_DURATION: Duration = Duration::from_secs(130);

#[derive(Clone, Copy, Debug)]
pub enum PartialFault {
    /// A fault of all links to the leader.
    ToLeader(LinkFault),
    LeaderLosesLargePackets,
    WorkerCannotReachLeader,
    ManagersAreDistant,
    EngineHangs,
}

pub const ALL: [PartialFault; 6] = [
    PartialFault::ToLeader(LinkFault::PortClosed),
    PartialFault::ToLeader(LinkFault::NewConnectionsDropped),
    PartialFault::LeaderLosesLargePackets,
    PartialFault::WorkerCannotReachLeader,
    PartialFault::ManagersAreDistant,
    PartialFault::EngineHangs,
];

/// Causes one fault in a healthy swarm, and returns when it has healed. Panics if the swarm makes no progress.
pub async fn inject(world: &World, fault: PartialFault) {
    use_default_heartbeat(world).await;
    let leader = faults::leader(world).expect("a healthy swarm has a leader");
    let (managers, worker) = (world.plan.managers, world.plan.managers);
    tracing::info!(leader, "FAULT {fault:?}");
    let hosts = || 0..world.hosts.len();
    let links = |is_impaired: &dyn Fn(HostId, HostId) -> bool| -> Vec<(HostId, HostId)> {
        let pairs = hosts().flat_map(|from| hosts().map(move |to| (from, to)));
        pairs
            .filter(|(from, to)| from != to && is_impaired(*from, *to))
            .collect()
    };
    let (links, link_fault, broken) = match fault {
        PartialFault::ToLeader(fault) => (links(&|_, to| to == leader), fault, Some(leader)),
        PartialFault::LeaderLosesLargePackets => {
            let links = links(&|from, to| from == leader || to == leader);
            (links, LinkFault::LargePacketsLost, Some(leader))
        }
        PartialFault::WorkerCannotReachLeader => (vec![(worker, leader)], LinkFault::PortClosed, None),
        PartialFault::ManagersAreDistant => (
            links(&|from, to| from.max(to) < managers),
            LinkFault::Distant,
            None,
        ),
        PartialFault::EngineHangs => {
            let busiest = hosts().max_by_key(|host| world.hosts[*host].engine.lock().running_tasks().len());
            world.hosts[busiest.unwrap()].engine.lock().hangs_until = Some(Instant::now() + FAULT_DURATION);
            (Vec::new(), LinkFault::Cut, busiest)
        }
    };
    let healthy = Vec::from_iter(hosts().filter(|host| Some(*host) != broken));
    let progress = async {
        tokio::select! {
            () = stay_ready(world, &healthy, fault) => {}
            () = make_progress(world, &healthy, fault) => {}
        }
    };
    tokio::join!(world.network.impair(&links, link_fault, FAULT_DURATION), progress);
}

/// A node needs several seconds to notice a broken connection and to find another path.
async fn use_default_heartbeat(world: &World) {
    let period = Duration::from_secs(5);
    let mut swarm = world.read("/swarm").await.unwrap();
    swarm["Spec"]["Dispatcher"]["HeartbeatPeriod"] = json!(period.as_nanos() as u64);
    world.save("/swarm", &swarm).await.unwrap();
    sleep(period).await;
}

async fn stay_ready(world: &World, healthy: &[HostId], fault: PartialFault) {
    loop {
        let state = checks::newest_state();
        for &host in healthy {
            let node = &state.nodes[&world.hosts[host].node_id().unwrap()];
            assert_eq!(node.state(), NodeState::Ready, "h{host} during {fault:?}");
        }
        sleep(Duration::from_millis(200)).await;
    }
}

async fn make_progress(world: &World, healthy: &[HostId], fault: PartialFault) {
    sleep(FAILOVER_TIME).await;
    let write = async |host: HostId| {
        let name = format!("large-{:x}", world.chance.lock().next_u64());
        let config = json!({"Name": name, "Data": "eHh4".repeat(1400)});
        let created = world.call(host, "POST /configs/create", &config).await;
        assert!(
            created.is_ok(),
            "a write through h{host} during {fault:?}: {created:?}"
        );
    };
    let managers = healthy.iter().copied().filter(|host| *host < world.plan.managers);
    tokio::join!(
        futures_util::future::join_all(managers.map(write)),
        sleep(REPLACEMENT_TIME)
    );
    let state = checks::newest_state();
    // A former leader may still run its tasks.
    let may_keep_tasks = !matches!(fault, PartialFault::EngineHangs);
    let nodes = Vec::from_iter(healthy.iter().map(|host| world.hosts[*host].node_id().unwrap()));
    for service in state
        .services
        .values()
        .filter(|service| mode_of(&service.spec) != "global")
    {
        let tasks = state.tasks.values().filter(|task| {
            task.service_id == service.id
                && should_run(task)
                && task.status.state() == TaskState::Running
                && (may_keep_tasks || nodes.iter().any(|id| task.node_id == *id))
        });
        let name = &service.spec.name;
        assert_eq!(
            tasks.count() as u64,
            replicas_of(&service.spec),
            "{name} during {fault:?}"
        );
    }
}
