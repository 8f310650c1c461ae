//! Checks what must hold in the swarm's state whatever users and nodes have sent. Also runs everything that
//! reads the state.

use std::collections::BTreeSet;

use ipnet::IpNet;
use prost::Message;
use skep_model::*;
use skep_orchestrator::assign::assign;
use skep_orchestrator::conditions::{self, Evidence};
use skep_orchestrator::state::{ClusterState, holds_addresses, replicas_of};
use skep_orchestrator::{explain, ipam, snapshot, swarm_summary};

/// No swarm has the memory for a service with more tasks.
const MAX_TASKS: u64 = 1_000_000;

/// The leader creates every task that a service requests, so an unbounded number would use up the memory of
/// all managers.
pub fn check_demand(state: &ClusterState) {
    for service in state.services.values() {
        let tasks = match &service.spec.mode {
            Some(ServiceMode::ReplicatedJob(job)) => job.max_concurrent.min(job.total_completions),
            _ => replicas_of(&service.spec),
        };
        assert!(tasks < MAX_TASKS, "a service may have too many tasks: {tasks}");
    }
}

pub fn check(state: &ClusterState, now: Timestamp) {
    let restored = snapshot::decode(&snapshot::encode(state)).expect("a snapshot can be read");
    assert!(restored == *state, "a snapshot gives another state");
    check_addresses(state);
    for node_id in state.nodes.keys() {
        check_items(state, node_id);
    }
    let evidence = Evidence {
        now: now / 1_000_000_000,
        ..Evidence::default()
    };
    conditions::evaluate(state, &evidence);
    swarm_summary::overview(state, &BTreeSet::new());
    for service in state.services.values() {
        explain::service(state, service, now);
    }
}

/// No subnets overlap. No address is given twice, or lies outside of its network.
fn check_addresses(state: &ClusterState) {
    let subnets = ipam::subnets(state);
    for (at, (subnet, _)) in subnets.iter().enumerate() {
        let overlaps = |(other, _): &(IpNet, &str)| subnet.contains(other) || other.contains(subnet);
        assert!(
            !subnets[..at].iter().any(overlaps),
            "{subnet} overlaps another subnet"
        );
    }
    let tasks = state.tasks.values().filter(|task| holds_addresses(task));
    let attached = tasks.flat_map(|task| &task.networks);
    let attached = attached.chain(state.attachments.values().map(|attachment| &attachment.network));
    let attached = attached.flat_map(|one| {
        one.addresses
            .iter()
            .map(|address| (&one.network_id, address.ip()))
    });
    let vips = state.services.values().flat_map(|service| &service.vips);
    let mut given = BTreeSet::new();
    for (network_id, ip) in attached.chain(vips.map(|vip| (&vip.network_id, vip.address.ip()))) {
        assert!(given.insert((network_id, ip)), "{ip} is given twice");
        if let Some(network) = state.networks.get(network_id) {
            let is_inside =
                |(subnet, name): &(IpNet, &str)| *name == network.spec.name && subnet.contains(&ip);
            assert!(subnets.iter().any(is_inside), "{ip} is outside of its network");
        }
    }
}

/// Checks that a node can decode its assignments, and receives only its own tasks.
fn check_items(state: &ClusterState, node_id: &str) {
    let items = assign(state, &node_id.into(), &BTreeSet::new());
    assert!(items.tasks.keys().all(|id| state.tasks[id].node_id == node_id));
    let sent = AssignmentsMessage {
        changes: Assignments::default().changes_to(&items),
        ..AssignmentsMessage::default()
    };
    let received = AssignmentsMessage::decode(&*sent.encode_to_vec()).expect("a node can read its items");
    let mut known = Assignments::default();
    known.apply(&received.changes);
    assert!(known == items, "a node gets other items than were meant");
}
