//! Changes the members of the swarm as a patient operator would: repeats a command until it has worked, and
//! follows the advice of errors. The faults go on meanwhile.

use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::{Value, json};
use skep_api::Membership;
use skep_model::NodeId;
use skep_model::feature_level::TEST_ONLY;
use tokio::time::sleep;

use crate::checks;
use crate::host::ip_of;
use crate::kernel::HostId;
use crate::world::{World, until};

const RETRY_DELAY: Duration = Duration::from_millis(500);
const MANAGER: &str = "Manager";
const WORKER: &str = "Worker";

/// Makes the swarm of the plan.
pub async fn create_swarm(world: &World) {
    let spec = json!({
        "Raft": {"SnapshotInterval": 40},
        "Dispatcher": {"HeartbeatPeriod": world.plan.heartbeat_s * 1_000_000_000},
        "Orchestration": {"TaskHistoryRetentionLimit": 2},
    });
    until(|| matches!(world.hosts[0].membership(), Some(Membership::Inactive))).await;
    let request = json!({"ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": ip_of(0), "Spec": spec});
    world.call(0, "POST /swarm/init", &request).await.unwrap();
    let role = |host| {
        if host < world.plan.managers {
            MANAGER
        } else {
            WORKER
        }
    };
    futures_util::future::join_all((1..world.hosts.len()).map(|host| join(world, host, role(host)))).await;
}

/// Demotes or promotes a host for a while, or lets it leave and join again. The host has its role again
/// afterwards.
pub async fn change(world: &World, host: HostId) {
    let (role, other) = match host < world.plan.managers {
        true => (MANAGER, WORKER),
        false => (WORKER, MANAGER),
    };
    let node_id = node_id(world, host).await;
    if world.one_in(2) {
        tracing::info!(host, "OPERATOR makes a host a {other} for a while");
        set_role(world, &node_id, other).await;
        sleep(world.millis(0..4000)).await;
        set_role(world, &node_id, role).await;
        settle(world, host, role).await;
    } else {
        tracing::info!(host, "OPERATOR lets a host leave and join again");
        leave(world, host, &node_id).await;
        remove(world, &node_id).await;
        join(world, host, role).await;
    }
    tracing::info!(host, "OPERATOR is done");
}

/// Installs the simulated next version on one host after the other, and raises the swarm's level.
pub async fn upgrade(world: &World) {
    for host in &world.hosts {
        sleep(world.millis(0..3000)).await;
        let _troubled = host.troubled.lock().await;
        tracing::info!(host = host.id, "OPERATOR upgrades a host");
        host.newest_level.store(TEST_ONLY, Ordering::Relaxed);
        host.stop().await;
        host.start();
    }
    while checks::newest_state().level() < TEST_ONLY {
        drop(
            world
                .call_any_manager("POST /skep/upgrade/finish", &Value::Null)
                .await,
        );
        remove_outdated_orphans(world).await;
        sleep(RETRY_DELAY).await;
    }
}

/// A join whose response is lost leaves a node that no host has, as in Swarm. `skep upgrade finish` names it.
async fn remove_outdated_orphans(world: &World) {
    let Some(members): Option<Vec<NodeId>> = world.hosts.iter().map(|host| host.node_id()).collect() else {
        return;
    };
    for node in checks::newest_state().nodes.values() {
        if node.max_level < TEST_ONLY && !members.contains(&node.id) {
            tracing::info!(node_id = %node.id, "OPERATOR removes a node that no host has");
            remove(world, &node.id).await;
        }
    }
}

async fn node_id(world: &World, host: HostId) -> NodeId {
    loop {
        if let Some(id) = world.hosts[host].node_id() {
            return id;
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn set_role(world: &World, node_id: &NodeId, role: &str) {
    let path = format!("/nodes/{node_id}");
    let role = role.to_lowercase();
    // A request without a response may still take effect later. A saved spec makes such a request out of
    // sequence.
    while let Some(mut node) = world.read(&path).await {
        node["Spec"]["Role"] = json!(role);
        if world.save(&path, &node).await.is_ok() {
            return;
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Waits until the host works in that role.
async fn settle(world: &World, host: HostId, role: &str) {
    until(|| {
        let host = &world.hosts[host];
        let state = checks::newest_state();
        let Some(node) = host.node_id().and_then(|id| state.nodes.get(&id).cloned()) else {
            return false;
        };
        match role {
            MANAGER => host.is_manager() && checks::voters().contains(&node.raft_id),
            _ => !host.is_manager() && node.raft_id == 0,
        }
    })
    .await;
}

async fn leave(world: &World, host: HostId, node_id: &NodeId) {
    let raft_id = checks::newest_state().nodes[node_id].raft_id;
    // The worst moment to leave is an election.
    let is_leaderless = || {
        let membership = world.hosts[host].membership();
        matches!(membership, Some(Membership::Manager(_, manager)) if manager.leader().borrow().is_none())
    };
    drop(tokio::time::timeout(world.millis(0..4000), until(is_leaderless)).await);
    loop {
        match world.hosts[host].membership() {
            Some(Membership::Inactive) => return,
            Some(Membership::Pending { .. }) | None => {}
            Some(membership) => {
                let left = world
                    .call(host, "POST /swarm/leave?force=true", &Value::Null)
                    .await;
                // A host that repeats an interrupted leave cannot notify the swarm.
                let has_notified = left.is_ok() && !matches!(membership, Membership::Broken { .. });
                assert!(
                    !has_notified || !checks::voters().contains(&raft_id),
                    "h{host} has left, but still counts as a voter"
                );
            }
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn remove(world: &World, node_id: &NodeId) {
    set_role(world, node_id, WORKER).await;
    while world.read(&format!("/nodes/{node_id}")).await.is_some() {
        drop(
            world
                .call_any_manager(&format!("DELETE /nodes/{node_id}?force=true"), &Value::Null)
                .await,
        );
        sleep(RETRY_DELAY).await;
    }
}

async fn join(world: &World, host: HostId, role: &str) {
    let token = world.read("/swarm").await.unwrap()["JoinTokens"][role].clone();
    while world.hosts[host].node_id().is_none() {
        let is_free = matches!(
            world.hosts[host].membership(),
            Some(Membership::Inactive | Membership::Broken { .. })
        );
        if let Some(manager) = world.pick(&world.managers()).filter(|_| is_free) {
            let request = json!({
                "ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": ip_of(host), "RemoteAddrs": [ip_of(manager)], "JoinToken": token,
            });
            let joined = world.call(host, "POST /swarm/join", &request).await;
            tracing::info!(host, ?joined, "OPERATOR has asked a host to join");
        }
        sleep(RETRY_DELAY).await;
    }
    settle(world, host, role).await;
}
