//! Stores new nodes and the reports from nodes. Changes a node's role and availability. Applies
//! `--force-new-cluster`. Returns the errors "attempting to demote the last manager" and "is not down and
//! can't be removed". `control/manager/src/leader/liveness.rs` decides when a node is down.
//!
//! Node indexes and Raft ids come from monotonic counters.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_model::*;

use super::context::{ApplyContext, ApplyResult, check_version};
use super::{directory_pins, floating_ip, join_token, node_claims, probe_key, task_teardown, volume_records};
use crate::errors::{duplicate, failed_precondition, invalid, not_found};
use crate::restore_warning::last_modified;
use crate::state::{By, ClusterState, QUARANTINE_PERIOD, Quarantine};
use crate::volume::replication::failover;
use crate::{feature_level, unmigrated_nodes};

/// The limit of [`ClusterState::removed_nodes`].
const MAX_REMOVED_NODES: usize = 1000;

/// Refuses a joining node if its data path address is IPv4 and those of all existing nodes are IPv6, or vice
/// versa. The new node could not reach any other node.
fn check_address_family(state: &ClusterState, node: &Node) -> Result<(), Rejection> {
    let data_path = |node: &Node| parse_ip(&node.data_path_address).or_else(|| parse_ip(&node.address));
    let Some(address) = data_path(node) else {
        return Ok(());
    };
    let mut others = state
        .nodes
        .values()
        .filter_map(|other| data_path(other))
        .peekable();
    if others.peek().is_none() || others.any(|other| other.is_ipv4() == address.is_ipv4()) {
        return Ok(());
    }
    let family = if address.is_ipv4() { "IPv6" } else { "IPv4" };
    Err(invalid(format!(
        "this swarm uses {family} between its nodes, and cannot use {address}: join with an {family} address as --advertise-addr or --data-path-addr"
    )))
}

/// Adds a node. After a migration from Docker Swarm, a joining host can take over an old node's index, labels
/// and availability.
pub fn create(state: &mut ClusterState, at: ApplyContext, c: &CreateNode) -> ApplyResult {
    let former = state.nodes.get(&c.node.id).cloned();
    let may_take_over =
        |former: &Node| c.node.imported_role.is_some() && unmigrated_nodes::claimable_role(former).is_some();
    if former.as_ref().is_some_and(|former| !may_take_over(former)) {
        return Err(duplicate("node", &c.node.id));
    }
    feature_level::check_node_version(state, c.node.max_level)?;
    for text in [&c.node.address, &c.node.data_path_address] {
        let taken = parse_ip(text).filter(|address| state.floating_ip(*address).is_some());
        if let Some(address) = taken {
            return Err(invalid(format!(
                "{address} is a floating IP of the swarm: no node can have it as its own"
            )));
        }
    }
    check_address_family(state, &c.node)?;
    join_token::consume(state, at, &c.node.join_token)?;
    state.last_node_index += u32::from(former.is_none());
    let mut node = Node {
        meta: at.new_meta(),
        user_version: at.index,
        index: state.last_node_index,
        raft_id: 0,
        ..c.node.clone()
    };
    if let Some(former) = &former {
        (node.index, node.meta.created_at) = (former.index, former.meta.created_at);
        node.spec = NodeSpec {
            role: node.spec.role,
            // Of the old node's availability and the requested one, use the stricter. So
            // `docker swarm join --availability` can only restrict the node.
            availability: former.spec.availability.max(node.spec.availability),
            ..former.spec.clone()
        };
    }
    if node.spec.role() == Role::Manager {
        state.last_raft_id += 1;
        node.raft_id = state.last_raft_id;
    }
    let applied = Applied {
        node_index: node.index,
        raft_id: node.raft_id,
        ..Default::default()
    };
    directory_pins::check_level(state, &mut node);
    crate::spare_images::check_level(state, &mut node);
    node_claims::check(state, at, None, &mut node, c.node.description.as_ref());
    state.nodes.insert(node.id.clone(), Arc::new(node));
    node_claims::settle(state, at, &c.node.id, former.as_deref());
    super::feature_level::track_next_level(state, at);
    Ok(applied)
}

/// Updates a node's spec. A demoted manager keeps its `raft_id` until the leader has removed it from the Raft
/// group. A promoted worker gets a Raft id immediately. It gets a manager address later, when it runs as a
/// manager.
pub fn update(state: &mut ClusterState, at: ApplyContext, c: &UpdateNode) -> ApplyResult {
    let managers: BTreeSet<NodeId> = state
        .nodes
        .values()
        .filter(|n| n.spec.role() == Role::Manager && !n.manager_address.is_empty())
        .map(|n| n.id.clone())
        .collect();
    let node = state
        .nodes
        .get_mut(&c.id)
        .ok_or_else(|| not_found("node", &c.id))?;
    check_version(&node.meta, node.user_version, c.version)?;
    let old = Arc::clone(node);
    let old_role = node.spec.role();
    let is_last_manager = managers.len() == 1 && managers.contains(&c.id);
    match (old_role, c.spec.role()) {
        (Role::Manager, Role::Worker) if is_last_manager => {
            return Err(failed_precondition(
                "attempting to demote the last manager of the swarm",
            ));
        }
        (Role::Worker, Role::Manager) if node.raft_id != 0 => {
            return Err(failed_precondition(format!(
                "node {} is still being demoted",
                c.id
            )));
        }
        (Role::Worker, Role::Manager) => {
            state.last_raft_id += 1;
            Arc::make_mut(node).raft_id = state.last_raft_id;
        }
        _ => {}
    }
    let node = Arc::make_mut(node);
    if c.spec.availability() == Availability::Drain && node.spec.availability() != Availability::Drain {
        node.drained_at = Some(at.now);
    }
    node.spec = c.spec.clone();
    at.touch(&mut node.meta);
    node.user_version = at.index;
    node_claims::settle(state, at, &c.id, Some(&*old));
    Ok(Applied::default())
}

/// Makes the named node the only manager. The other managers become workers, and renew their certificates if
/// they come back.
///
/// The swarm also gets a new generation number, which invalidates the certificates of earlier managers.
/// Demotion alone is not enough: if this state is old, it does not list the managers that joined after it was
/// saved.
pub fn force_new_cluster(state: &mut ClusterState, at: ApplyContext, c: &ForceNewCluster) -> ApplyResult {
    if !state.nodes.contains_key(&c.node_id) {
        return Err(not_found("node", &c.node_id));
    }
    let restored = RestoreInfo {
        at: at.now,
        last_change_at: last_modified(state),
    };
    if let Some(cluster) = &mut state.cluster {
        let cluster = Arc::make_mut(cluster);
        cluster.commit_proof_key.clone_from(&c.commit_proof_key);
        cluster.restored = Some(restored);
        // The new generation number must exceed that of the lost managers, which may have raised theirs after
        // this state was saved. So use at least the current time in seconds.
        let now_seconds = u64::try_from(at.now / SECOND).unwrap_or(0);
        cluster.generation = now_seconds.max(cluster.generation.max(c.after_generation) + 1);
        at.touch(&mut cluster.meta);
    }
    for record in state.nodes.values_mut() {
        if record.raft_id == 0 {
            continue;
        }
        let node = Arc::make_mut(record);
        if node.id == c.node_id {
            // Set the role explicitly, because the log may end with an unfinished demotion of this node.
            node.spec.role = Role::Manager.into();
            node.manager_address.clone_from(&c.manager_address);
        } else {
            node.spec.role = Role::Worker.into();
            node.raft_id = 0;
            node.manager_address = String::new();
        }
        at.touch(&mut node.meta);
    }
    Ok(Applied::default())
}

pub fn report(state: &mut ClusterState, at: ApplyContext, c: &ReportNode) -> ApplyResult {
    let record = state.nodes.get(&c.id).cloned();
    let record = record.ok_or_else(|| not_found("node", &c.id))?;
    // Ignore a report that arrives after the node has left the swarm.
    if record.has_left && !c.is_leaving && !c.demoted {
        return Ok(Applied::default());
    }
    let mut node = Node::clone(&record);
    node.has_left |= c.is_leaving;
    if let Some(new_state) = c.state.and_then(OpenEnum::known) {
        if new_state != node.state() {
            node.down_since = (new_state == NodeState::Down).then_some(at.now);
        }
        node.state = new_state.into();
        // The state `Ready` proves that the node has opened a session with a manager.
        node.had_session |= new_state == NodeState::Ready;
        node.imported_role = node.imported_role.filter(|_| !node.had_session);
    }
    if let Some(description) = &c.description {
        node.description = Some(description.completed_with(node.description.as_ref()));
    }
    for (field, reported) in [
        (&mut node.message, &c.message),
        (&mut node.address, &c.address),
        (&mut node.data_path_address, &c.data_path_address),
        (&mut node.manager_address, &c.manager_address),
    ] {
        if let Some(reported) = reported {
            field.clone_from(reported);
        }
    }
    if c.message.is_some() {
        node.findings.clone_from(&c.findings);
    }
    if let Some(digest) = &c.trust_digest {
        node.trust_digest.clone_from(digest);
    }
    if let Some(digest) = &c.issuer_digest {
        node.issuer_digest.clone_from(digest);
    }
    if let Some(renewed) = &c.renewed {
        node.key.clone_from(&renewed.key);
        node.previous_key.clone_from(&renewed.previous_key);
    }
    if let Some(ahead) = c.clock_ahead_s {
        node.clock_ahead_s = ahead;
    }
    if let Some(is_isolated) = c.is_isolated {
        node.is_isolated = is_isolated;
    }
    if let Some(lacks_engine) = c.lacks_engine {
        node.lacks_engine = lacks_engine;
    }
    if let Some(kept) = &c.kept_tasks {
        // The other tasks of a node that is down may have been replaced already.
        let is_allowed = |id: &&TaskId| record.state() != NodeState::Down || record.kept_tasks.contains(id);
        node.kept_tasks = kept.ids.iter().filter(is_allowed).cloned().collect();
    }
    if c.demoted && node.spec.role() == Role::Worker {
        node.raft_id = 0;
        node.manager_address = String::new();
    }
    if let Some(max_level) = c.max_level {
        node.max_level = max_level;
    }
    directory_pins::check_level(state, &mut node);
    crate::spare_images::check_level(state, &mut node);
    node_claims::check(state, at, Some(&*record), &mut node, c.description.as_ref());
    let had_session = node.had_session;
    // Only a node's own session reports a state other than `Down`.
    let is_connected = c.state.is_some() && node.state() != NodeState::Down;
    let connected_worker = (is_connected && node.raft_id == 0).then_some(node.index);
    let has_returned = record.state() != NodeState::Ready && node.state() == NodeState::Ready;
    if node != *record {
        at.touch(&mut node.meta);
        state.nodes.insert(c.id.clone(), Arc::new(node));
        node_claims::settle(state, at, &c.id, Some(&*record));
        super::feature_level::track_next_level(state, at);
    }
    if let Some(index) = connected_worker {
        floating_ip::on_worker_connected(state, at, index);
    }
    if has_returned {
        // A returning node stops all containers that are no longer assigned to it, so their addresses will
        // soon be free.
        state.quarantined.shorten(&c.id, at.now + QUARANTINE_PERIOD);
    }
    if c.is_leaving && had_session {
        probe_key::mark_exposed(state);
    }
    Ok(Applied::default())
}

/// Removes the node and its attachments, and marks its tasks as orphaned (swarmkit manager/controlapi/node.go
/// `orphanNodeTasks`).
pub fn remove(state: &mut ClusterState, at: ApplyContext, c: &RemoveNode) -> ApplyResult {
    let node = state.nodes.get(&c.id).ok_or_else(|| not_found("node", &c.id))?;
    // A node without a manager address is not a Raft member: it has left the swarm or never finished joining.
    if node.raft_id != 0 && !node.manager_address.is_empty() {
        return Err(failed_precondition(format!(
            "node {} is a cluster manager and is a member of the raft cluster. It must be demoted to worker before removal",
            c.id
        )));
    }
    if !c.force && node.state() == NodeState::Ready {
        return Err(failed_precondition(format!(
            "node {} is not down and can't be removed",
            c.id
        )));
    }
    if let Some(reason) = failover::failed_removal_precondition(state, &c.id) {
        return Err(failed_precondition(reason));
    }
    let node = node.clone();
    state.nodes.remove(&c.id);
    if !node.has_left {
        let removed = Arc::make_mut(&mut state.removed_nodes);
        removed.push(c.id.clone());
        removed.drain(..removed.len().saturating_sub(MAX_REMOVED_NODES));
    }
    node_claims::settle(state, at, &c.id, Some(&*node));
    volume_records::reports::on_node_removed(state, at, &node);
    if node.had_session {
        probe_key::mark_exposed(state);
    }
    let until = at.now + QUARANTINE_PERIOD;
    // Completed tasks keep their state, because the planner would run an orphaned task again.
    let tasks = state.tasks.by(By::Node, &c.id);
    let incomplete = tasks.filter(|t| t.status.state != TaskState::Complete);
    let orphans: Vec<TaskId> = incomplete.map(|t| t.id.clone()).collect();
    for id in orphans {
        let message = "Task belonged to a node that has been deleted";
        task_teardown::mark_orphaned(state, at, &id, message, until);
    }
    let attachments: Vec<Arc<Attachment>> = state.attachments.by(By::Node, &c.id).cloned().collect();
    for attachment in attachments {
        super::attachment::free(state, &attachment, &Quarantine::reserved(&c.id, until));
    }
    super::feature_level::track_next_level(state, at);
    Ok(Applied::default())
}
