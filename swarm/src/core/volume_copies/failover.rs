//! Decides whether a copy can take over from a node that is down, and builds the move that does it. `core/plan/moves.rs` takes that
//! move from the phase `Sending` on: the holder unpacks the copy, the tasks start there, and the source sets its newer data aside
//! when it comes back.

use crate::core::moves::Users;
use crate::core::state::{By, ClusterState, node_name};
use crate::core::volume_records::group::Group;
use crate::core::volume_records::{candidates, lookup};
use crate::core::volumes;
use crate::model::*;

/// The whole copies of these volumes on the node, newest first.
pub fn whole_copies<'a>(state: &'a ClusterState, node_id: &str, volumes: &[String]) -> Vec<&'a VolumeCopy> {
    let all = state.volume_copies.values().map(|copy| &**copy);
    let mut copies: Vec<_> = all
        .filter(|copy| copy.is_whole() && copy.covers(node_id, volumes))
        .collect();
    copies.sort_by_key(|copy| std::cmp::Reverse(copy.holder.at));
    copies
}

/// Whether the node can still provide the data of these volumes, so that no copy may take over. A node that cannot run tasks may
/// have a dead disk.
pub fn has_source(state: &ClusterState, node_id: &str, names: &[String]) -> bool {
    let is_broken = |node: &Node| node.state() == NodeState::Unknown && !node.message.is_empty();
    let mut records = names
        .iter()
        .filter_map(|name| volumes::record(state, node_id, name));
    state.may_run(node_id)
        && !state.nodes.get(node_id).is_some_and(|node| is_broken(node))
        && !records.any(|record| record.state().is_unavailable())
}

/// The node's copies that are the newest known data of a volume.
fn needed_copies<'a>(state: &'a ClusterState, node_id: &'a str) -> impl Iterator<Item = &'a VolumeCopy> {
    let copies = state.volume_copies.values().map(|copy| &**copy);
    copies.filter(move |copy| {
        let mut records = copy
            .volumes
            .iter()
            .filter_map(|name| volumes::record(state, node_id, name));
        copy.from == node_id && records.any(|record| lookup::newest_copy(state, record).is_some())
    })
}

fn volumes_on<'a>(state: &'a ClusterState, node_id: &'a str) -> impl Iterator<Item = &'a VolumeRecord> {
    let records = state.volumes.by(By::Node, node_id).map(|record| &**record);
    records.filter(move |record| record.node_id == node_id && record.has_data())
}

/// The command that goes on with a volume of the node, if its host has joined again with the data.
fn rejoined(state: &ClusterState, node_id: &str) -> Option<String> {
    volumes_on(state, node_id).find_map(|record| {
        let replica = lookup::rejoined_replica(state, record)?;
        let (volume, node) = (
            candidates::reference(state, record),
            candidates::node_reference(state, &replica.node_id),
        );
        Some(format!(
            "its host has joined again with the data of {}: skep volume choose {volume} node:{node}",
            record.name
        ))
    })
}

/// Tells users how to go on while a node with data is down.
pub fn way_out(state: &ClusterState, node_id: &str) -> String {
    let name = candidates::node_reference(state, node_id);
    if let Some(advice) = rejoined(state, node_id) {
        return advice;
    }
    let mut copies = needed_copies(state, node_id).peekable();
    if let Some(first) = copies.peek().copied() {
        let is_stuck = copies.all(|copy| propose(state, node_id, &copy.volumes).is_err());
        let record = volumes_on(state, node_id).find(|record| first.volumes.contains(&record.name));
        if let Some(record) = record.filter(|_| is_stuck && !state.may_run(node_id)) {
            let command = candidates::command(&Group::of_volume(state, record), record, None);
            return format!("start {name} again, or let the copy's node take the tasks; or run {command}");
        }
        return format!(
            "start {name} again; or, if it stays off, go on with the copy: skep volume failover --from {name}"
        );
    }
    let (saved, unsaved): (Vec<_>, Vec<_>) =
        volumes_on(state, node_id).partition(|record| lookup::is_protected(state, record));
    let data = match (saved.is_empty(), unsaved.is_empty()) {
        (true, _) => "empty volumes".to_string(),
        (false, true) => "the newest backups".to_string(),
        (false, false) => {
            let names: Vec<&str> = unsaved.iter().map(|record| record.name.as_str()).collect();
            format!("the newest backups, and without the data of {}", names.join(", "))
        }
    };
    format!("start {name} again; or, if it is lost for good, go on with {data}: docker node rm {name}")
}

/// The fail-over of these volumes and of those that belong to them. The move has no id yet.
///
/// # Errors
/// Why no copy can take over now. The text is for users.
pub fn propose(state: &ClusterState, node_id: &str, volumes: &[String]) -> Result<VolumeMove, String> {
    if has_source(state, node_id, volumes) {
        let name = state.name_of_node(node_id);
        return Err(format!(
            "{name} is not down, so 'skep volume move' can move the data without a loss"
        ));
    }
    let users = Users::on(state, node_id);
    let with = |copy: &VolumeCopy| {
        let group = users.group(&[volumes, &copy.volumes].concat());
        if let Some(missing) = group.volumes.iter().find(|volume| !copy.volumes.contains(volume)) {
            return Err(format!("the copy lacks {missing}, which the same tasks use"));
        }
        let holder = state
            .nodes
            .get(&copy.to)
            .ok_or("the node with the copy was removed")?;
        if holder.state() == NodeState::Down {
            return Err(format!("{} has the copy, and is down too", node_name(holder)));
        }
        if let Some(reason) = group.obstacle().or_else(|| group.misfit(holder, &[])) {
            return Err(reason);
        }
        Ok(VolumeMove {
            volumes: copy.volumes.clone(),
            from: copy.from.clone(),
            to: copy.to.clone(),
            services: group.services().into_iter().map(str::to_string).collect(),
            copy: Some(CopyInstant {
                copy_id: copy.id.clone(),
                at: copy.holder.at,
            }),
            ..VolumeMove::default()
        })
    };
    let mut results = whole_copies(state, node_id, volumes).into_iter().map(with);
    let newest = results
        .next()
        .unwrap_or_else(|| Err("there is no copy".to_string()));
    newest.or_else(|reason| results.find_map(Result::ok).ok_or(reason))
}

/// The fail-over of one of these volumes from the node that is not decided yet.
pub fn under_way<'a>(state: &'a ClusterState, node_id: &str, volumes: &[String]) -> Option<&'a VolumeMove> {
    of_volumes(state, node_id, volumes).find(|of| !of.phase().is_decided())
}

/// All fail-overs of one of these volumes from the node.
pub fn of_volumes<'a>(
    state: &'a ClusterState,
    node_id: &str,
    volumes: &[String],
) -> impl Iterator<Item = &'a VolumeMove> {
    let all = state.volume_moves.values().map(|of| &**of);
    all.filter(move |of| {
        of.copy.is_some() && of.from == node_id && of.volumes.iter().any(|volume| volumes.contains(volume))
    })
}

/// The names under which nodes have kept the data that a fail-over left behind, each with its fail-over.
pub fn left_behind(state: &ClusterState) -> impl Iterator<Item = (&String, &VolumeMove)> {
    let all = state.volume_moves.values().filter(|of| of.copy.is_some());
    all.flat_map(|of| of.source.kept.iter().map(move |name| (name, &**of)))
}

/// Why the node must not be removed yet. Its tasks would start elsewhere without their data, although there is a copy.
pub fn obstacle_to_removal(state: &ClusterState, node_id: &str) -> Option<String> {
    // A standby node that is down may only be rebooting.
    let copy = needed_copies(state, node_id)
        .find(|copy| copy.is_whole() && copy.expires_at == 0 && state.nodes.contains_key(&copy.to))?;
    if let Some(advice) = rejoined(state, node_id) {
        return Some(format!(
            "node {} has volumes, and {advice}",
            state.name_of_node(node_id)
        ));
    }
    let name = state.name_of_node(node_id);
    let holder = state.name_of_node(&copy.to);
    let advice = if has_source(state, node_id, &copy.volumes) {
        format!("Run 'skep volume move --from {name}' first")
    } else if state.may_run(&copy.to) {
        format!("Run 'skep volume failover --from {name}' first")
    } else {
        format!("Start {holder}, and run 'skep volume failover --from {name}' first")
    };
    Some(format!(
        "node {name} has the data of {}, and {holder} has a copy. {advice}. To go on without the data, give its services the label skep.volume.copy=off",
        copy.volumes.join(", ")
    ))
}
