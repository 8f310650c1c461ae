//! Decides whether a standby can take over from a node that is down, and builds the move that does so.
//! `plan/volume_moves.rs` drives that move, starting at the phase `Sending`. The standby node unpacks its
//! copy, and the tasks start there. When the source comes back, it keeps its newer data under another name.

use std::borrow::Cow;

use skep_model::api::advice::Advice;
use skep_model::shell::quote;
use skep_model::*;

use crate::errors::{failed_precondition, spelling, suggest};
use crate::state::{By, ClusterState, node_name, node_removal_advice};
use crate::volume::moves::VolumeUsers;
use crate::volume_data::local_volumes;
use crate::volume_data::records::group::VolumeGroup;
use crate::volume_data::records::{candidates, lookup, unrecorded};

/// Returns the complete standby copies of the node's `volumes`, newest first.
pub fn complete_standbys<'a>(
    state: &'a ClusterState,
    node_id: &NodeId,
    volumes: &[String],
) -> Vec<&'a VolumeReplication> {
    let all = state
        .volume_replications
        .values()
        .map(|replication| &**replication);
    let mut replications: Vec<_> = all
        .filter(|replication| replication.is_complete() && replication.covers(node_id, volumes))
        .collect();
    replications.sort_by_key(|replication| std::cmp::Reverse(replication.newest_at()));
    replications
}

/// Whether the node can still provide the data of these volumes. If so, no standby may take over. Returns
/// false for a node that cannot run tasks, because its disk may have failed.
pub fn has_source(state: &ClusterState, node_id: &NodeId, names: &[String]) -> bool {
    let is_broken = |node: &Node| node.state() == NodeState::Unknown && !node.message.is_empty();
    let mut records = names
        .iter()
        .filter_map(|name| local_volumes::record(state, node_id, name));
    state.may_run(node_id)
        && !state.nodes.get(node_id).is_some_and(|node| is_broken(node))
        && !records.any(|record| record.state().is_unavailable())
}

/// Returns the standby copies that hold the newest known data of one of the node's volumes.
fn needed_standbys<'a>(
    state: &'a ClusterState,
    node_id: &'a NodeId,
) -> impl Iterator<Item = &'a VolumeReplication> {
    let replications = state
        .volume_replications
        .values()
        .map(|replication| &**replication);
    replications.filter(move |replication| {
        let mut records = replication
            .volumes
            .iter()
            .filter(|name| !replication.removed_volumes.contains(name))
            .filter_map(|name| local_volumes::record(state, node_id, name));
        replication.from == node_id && records.any(|record| lookup::newest_standby(state, record).is_some())
    })
}

fn volumes_on<'a>(state: &'a ClusterState, node_id: &'a NodeId) -> impl Iterator<Item = &'a VolumeRecord> {
    let records = state.volumes.by(By::Node, node_id).map(|record| &**record);
    records.filter(move |record| record.node_id == node_id && record.has_data())
}

/// Returns advice on how to recover a volume of the node, if its host has rejoined with the data. `spell`
/// writes the volume's name as a word of a command.
fn rejoin_advice(state: &ClusterState, node_id: &NodeId, spell: fn(&str) -> Cow<'_, str>) -> Option<Advice> {
    volumes_on(state, node_id).find_map(|record| {
        let replica = lookup::rejoined_replica(state, record)?;
        let mut text = format!("its host has joined again with the data of {}", record.name);
        let list = format!(
            "skep volume choose {}",
            spell(candidates::reference(state, record))
        );
        let command = format!(
            "{list} node:{}",
            candidates::node_reference(state, &replica.node_id)
        );
        let missing = candidates::missing_on(&VolumeGroup::for_volume(state, record), &replica.node_id);
        if let Some(missing) = missing.first() {
            text += &format!(", but not of {}", missing.name);
        }
        let advice = Advice::new(format!("{text}; see which data exists"), list);
        Some(advice.or_last_resort(
            "if that host has all data that is left, go on with it",
            "the data that it lacks",
            command,
        ))
    })
}

/// Returns advice on how to recover a volume of the node, if a user may have copied it to a new host. Tasks do
/// not move by themselves, because any node can claim the name, and the old host may still run them.
fn replacement_advice(state: &ClusterState, node_id: &NodeId) -> Option<Advice> {
    volumes_on(state, node_id).find_map(|record| {
        let replacement = unrecorded::replacement(state, record)?;
        let explanation = format!(
            "another node named {} has a volume {}; see which data exists",
            record.hostname, record.name
        );
        Some(
            Advice::new(explanation, candidates::list_command(state, record)).or_last_resort(
                "if that node has a complete copy, and the old host stays off, go on with the copy",
                "the writes since the copy",
                candidates::choose_node_command(state, record, replacement),
            ),
        )
    })
}

/// Returns `advice` for a node that is down, unless the node may be a locked manager. That sends nothing, so
/// it looks like a node without an agent.
pub fn unless_locked(state: &ClusterState, node_id: &NodeId, advice: Advice) -> Advice {
    let has_autolock = state
        .cluster
        .as_ref()
        .is_some_and(|one| !one.unlock_key.is_empty());
    let is_manager = state.nodes.get(node_id).is_some_and(|node| node.raft_id != 0);
    if !has_autolock || !is_manager {
        return advice;
    }
    let name = candidates::node_reference(state, node_id);
    Advice::new(
        format!("start {name} again. A manager that has restarted waits for its key; run this there"),
        "docker swarm unlock",
    )
}

/// Returns advice for users on how to recover while a node is down.
pub fn recovery_advice(state: &ClusterState, node_id: &NodeId) -> Advice {
    let name = candidates::node_reference(state, node_id);
    if let Some(advice) = rejoin_advice(state, node_id, quote) {
        return advice;
    }
    let unless_locked = |advice| unless_locked(state, node_id, advice);
    let mut replications = needed_standbys(state, node_id).peekable();
    if let Some(first) = replications.peek().copied() {
        let is_stuck = replications.all(|replication| propose(state, node_id, &replication.volumes).is_err());
        let record = volumes_on(state, node_id).find(|record| first.volumes.contains(&record.name));
        if let Some(record) = record.filter(|_| is_stuck && !state.may_run(node_id)) {
            let lead = format!(
                "start {name} again, or let the standby node take the tasks; or, if its data is lost for good, "
            );
            return candidates::choice_advice(&lead, &VolumeGroup::for_volume(state, record), record, None);
        }
        let explanation = format!("start {name} again; see how old the standby copy is");
        return unless_locked(Advice::new(explanation, "skep volume replication status")).or_last_resort(
            format!("if {name} stays off, fail over to the standby"),
            "the writes since its last sync",
            format!("skep volume failover --from {name}"),
        );
    }
    if let Some(advice) = replacement_advice(state, node_id) {
        return advice;
    }
    let (saved, unsaved): (Vec<_>, Vec<_>) =
        volumes_on(state, node_id).partition(|record| lookup::is_protected(state, record));
    let (step, loss) = match (saved.is_empty(), unsaved.is_empty()) {
        (true, true) => ("remove it", "the data on that node".to_string()),
        (true, false) => ("go on with empty volumes", "the data".to_string()),
        (false, true) => ("go on with the newest backups", "later writes".to_string()),
        (false, false) => {
            let names: Vec<&str> = unsaved.iter().map(|record| record.name.as_str()).collect();
            let loss = format!("later writes and the data of {}", names.join(", "));
            ("go on with the newest backups", loss)
        }
    };
    let removal = state.nodes.get(node_id).map_or_else(
        || format!("docker node rm {name}"),
        |node| node_removal_advice(node, name),
    );
    let explanation = format!("start {name} again; see the tasks that it had");
    unless_locked(Advice::new(explanation, format!("docker node ps {name}"))).or_last_resort(
        format!("if {name} is lost for good, {step}"),
        loss,
        removal,
    )
}

/// Builds the failover of these volumes and of the others in their group. The returned move has no id yet.
///
/// # Errors
/// No standby can take over now. The message is user-facing.
pub fn propose(state: &ClusterState, node_id: &NodeId, volumes: &[String]) -> Result<VolumeMove, Rejection> {
    if has_source(state, node_id, volumes) {
        let name = state.name_of_node(node_id);
        return Err(failed_precondition(format!(
            "{name} is not down, so 'skep volume move' can move the data without a loss"
        )));
    }
    let users = VolumeUsers::on_node(state, node_id);
    let fail_over_to = |replication: &VolumeReplication| {
        let group = users.group(&[volumes, &replication.volumes].concat());
        if let Some(missing) = group
            .volumes
            .iter()
            .find(|volume| !replication.volumes.contains(volume))
        {
            let text = format!("the standby lacks {missing}, which the same tasks use");
            return Err(failed_precondition(text));
        }
        let standby = state
            .nodes
            .get(&replication.to)
            .ok_or_else(|| failed_precondition("the standby node was removed"))?;
        if standby.state() == NodeState::Down {
            let text = format!("{} is the standby, and is down too", node_name(standby));
            return Err(failed_precondition(text));
        }
        if let Some(reason) = group
            .failed_precondition()
            .or_else(|| group.unschedulable_reason(standby, &[]))
        {
            return Err(failed_precondition(reason));
        }
        Ok(VolumeMove {
            volumes: replication.volumes.clone(),
            from: replication.from.clone(),
            to: replication.to.clone(),
            services: group.services().into_iter().map(str::to_string).collect(),
            recovery_point: replication.newest_recovery_point(),
            ..VolumeMove::default()
        })
    };
    // Use the newest standby that can take over. If none can, return the reason why the newest standby
    // cannot.
    let mut results = complete_standbys(state, node_id, volumes)
        .into_iter()
        .map(fail_over_to);
    let newest = results
        .next()
        .unwrap_or_else(|| Err(failed_precondition("there is no standby")));
    newest.or_else(|reason| results.find_map(Result::ok).ok_or(reason))
}

/// Returns the failover in progress that moves one of these volumes away from the node, if any.
pub fn in_progress<'a>(
    state: &'a ClusterState,
    node_id: &NodeId,
    volumes: &[String],
) -> Option<&'a VolumeMove> {
    for_volumes(state, node_id, volumes).find(|volume_move| !volume_move.phase().is_decided())
}

/// Returns all failovers of any of these volumes away from the node.
pub fn for_volumes<'a>(
    state: &'a ClusterState,
    node_id: &NodeId,
    volumes: &[String],
) -> impl Iterator<Item = &'a VolumeMove> {
    let all = state.volume_moves.values().map(|volume_move| &**volume_move);
    all.filter(move |volume_move| {
        volume_move.recovery_point.is_some()
            && volume_move.from == node_id
            && volume_move.volumes.iter().any(|volume| volumes.contains(volume))
    })
}

/// Lists the data that source nodes have kept after failovers. Each item has the name under which the data is
/// kept, and the failover that left it behind.
pub fn retained_data(state: &ClusterState) -> impl Iterator<Item = (&String, &VolumeMove)> {
    let all = state
        .volume_moves
        .values()
        .filter(|volume_move| volume_move.recovery_point.is_some());
    all.flat_map(|volume_move| {
        volume_move
            .source
            .retained
            .iter()
            .map(move |name| (name, &**volume_move))
    })
}

/// Checks whether the node may be removed, and returns the reason if not. Removal is refused if the node's
/// tasks would start elsewhere without their data although a standby copy exists.
pub fn failed_removal_precondition(state: &ClusterState, node_id: &NodeId) -> Option<String> {
    // Count a standby copy even if its node is down, because that node may only be rebooting.
    let replication = needed_standbys(state, node_id).find(|replication| {
        replication.is_complete()
            && replication.expires_at.is_none()
            && state.nodes.contains_key(&replication.to)
    })?;
    let name = state.name_of_node(node_id);
    if let Some(advice) = rejoin_advice(state, node_id, spelling(state.level())) {
        return Some(format!("node {name} has volumes, and {advice}"));
    }
    let standby = state.name_of_node(&replication.to);
    let command = |verb: &str| suggest(state.level(), &format!("skep volume {verb} --from"), name);
    let advice = if has_source(state, node_id, &replication.volumes) {
        format!("Run {} first", command("move"))
    } else if state.may_run(&replication.to) {
        format!("Run {} first", command("failover"))
    } else {
        format!("Start {standby}, and run {} first", command("failover"))
    };
    Some(format!(
        "node {name} has the data of {}, and {standby} has a standby copy. {advice}. To continue without the data, give its services the label skep.volume.replication=false",
        replication.volumes.join(", ")
    ))
}
