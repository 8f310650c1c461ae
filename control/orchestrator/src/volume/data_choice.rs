//! Converts the data that a user picks with `skep volume choose` into a change to the swarm's state.

use skep_model::*;

use crate::errors::{failed_precondition, invalid, not_found};
use crate::state::{ClusterState, node_name};
use crate::volume::replication::failover;
use crate::volume_data::records::candidates::{Candidate, node_reference};
use crate::volume_data::records::group::VolumeGroup;
use crate::volume_data::records::lookup;
use crate::volume_data::{directory_pins, local_volumes};

#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Choice {
    /// The data on the node with this id or host name.
    Node(String),
    Copy,
    /// A backup, and the names of its volumes.
    Backup(BackupRef, Vec<String>),
    Empty,
}

/// Finds a volume by its id, or by its name if that is unique.
///
/// # Errors
/// No volume matches, or the name is ambiguous. The message is user-facing.
pub fn find<'a>(state: &'a ClusterState, reference: &str) -> Result<&'a VolumeRecord, Rejection> {
    if let Some(record) = state.volumes.get(reference) {
        return Ok(record);
    }
    match Vec::from_iter(local_volumes::named(state, reference)).as_slice() {
        [record] => Ok(record),
        [] => Err(invalid(format!(
            "the swarm has no record of a volume {reference}"
        ))),
        several => {
            let ids: Vec<String> = several
                .iter()
                .map(|one| format!("{} (on {})", one.id, one.hostname))
                .collect();
            Err(invalid(format!(
                "several volumes are named {reference}: give one of the ids {}",
                ids.join(", ")
            )))
        }
    }
}

/// Builds the change that applies `choice`. `new_id` is used if the change starts a job or a move.
///
/// # Errors
/// The candidate does not exist, or cannot be used now. The message is user-facing.
pub fn change(
    state: &ClusterState,
    record: &VolumeRecord,
    choice: Choice,
    new_id: String,
) -> Result<Change, Rejection> {
    let mut choose = ChooseVolume {
        id: record.id.clone(),
        generation: record.generation,
        ..ChooseVolume::default()
    };
    match choice {
        Choice::Copy => return use_standby(state, record, new_id),
        Choice::Empty => choose.set_source(VolumeSource::Empty),
        Choice::Node(reference) => {
            choose.set_source(VolumeSource::Existing);
            choose.node_id = node_id(state, &reference)?;
        }
        Choice::Backup(_, volumes) if !volumes.contains(&record.name) => {
            return Err(invalid(format!("that backup has no volume {}", record.name)));
        }
        Choice::Backup(backup, volumes) => {
            choose.set_source(VolumeSource::Backup);
            choose.backup = backup;
            choose.volumes = volumes;
        }
    }
    Ok(Change::ChooseVolume(choose))
}

/// Finds the pin of a bind-mounted database by its id or its directory. Returns `None` if there is no such pin,
/// or if a volume has that name.
///
/// # Errors
/// The directory is ambiguous. The message is user-facing.
pub fn find_directory<'a>(
    state: &'a ClusterState,
    reference: &str,
) -> Result<Option<&'a DirectoryPin>, Rejection> {
    if directory_pins::is_record_name(state, reference) {
        return Ok(None);
    }
    let pins = directory_pins::named(state, reference);
    if pins.len() > 1 {
        let ids = Vec::from_iter(pins.iter().map(|pin| format!("{} (on {})", pin.id, pin.hostname)));
        return Err(invalid(format!(
            "several databases use {reference}: give one of the ids {}",
            ids.join(", ")
        )));
    }
    Ok(pins.first().copied())
}

/// Lists the nodes that a user can choose for a bind-mounted database. The pin's own node comes first.
pub fn directory_candidates(state: &ClusterState, pin: &DirectoryPin) -> Vec<Candidate> {
    let is_pinned = |node: &Node| directory_pins::node_of(state, pin).is_some_and(|own| own.id == node.id);
    let nodes = state
        .nodes
        .values()
        .filter(|node| !node.has_left && state.may_run(&node.id));
    let (own, others): (Vec<_>, Vec<_>) = nodes.partition(|node| is_pinned(node));
    let candidate = |node: &Node, description: &str| Candidate {
        name: format!("node:{}", node_reference(state, &node.id)),
        description: description.to_string(),
        at: None,
    };
    let own = own.into_iter().map(|node| candidate(node, "the recorded data"));
    let others = others.into_iter();
    own.chain(others.map(|node| candidate(node, "whatever it has at that path, which may be old or empty")))
        .collect()
}

/// Builds the change that applies `choice` to a bind-mounted database.
///
/// # Errors
/// The choice is not a node that is up. The message is user-facing.
pub fn directory_change(
    state: &ClusterState,
    pin: &DirectoryPin,
    choice: &Choice,
) -> Result<Change, Rejection> {
    let Choice::Node(reference) = choice else {
        return Err(invalid(format!(
            "Skep does not copy or replace the files in {}: choose node:NODE",
            pin.directory
        )));
    };
    Ok(Change::ChooseVolume(ChooseVolume {
        id: pin.id.as_str().into(),
        source: VolumeSource::Existing.into(),
        node_id: node_id(state, reference)?,
        ..ChooseVolume::default()
    }))
}

fn node_id(state: &ClusterState, reference: &str) -> Result<NodeId, Rejection> {
    let nodes = state.nodes.values().filter(|node| !node.has_left);
    let found = nodes.filter(|node| node.id == reference || node_name(node) == reference);
    match Vec::from_iter(found).as_slice() {
        // The chosen node must be up. Choosing its data discards the standby copy, which may be the only
        // reachable data while the node is down.
        [node] if !state.may_run(&node.id) => Err(failed_precondition(format!(
            "node {reference} is down: start it first, or choose other data"
        ))),
        [node] => Ok(node.id.clone()),
        [] => Err(not_found("node", reference)),
        _ => Err(invalid(format!(
            "several nodes have the name {reference}: give the node's id"
        ))),
    }
}

/// Builds the change that makes the standby copy the volume's data. If the volume's node is ready and can
/// read its volumes, the copy is restored to that node. Otherwise the volume fails over to the standby node.
fn use_standby(state: &ClusterState, record: &VolumeRecord, id: String) -> Result<Change, Rejection> {
    let replication = lookup::newest_standby(state, record)
        .ok_or_else(|| failed_precondition(format!("{} has no standby", record.name)))?;
    let mut group_volumes = VolumeGroup::for_volume(state, record).volumes.into_iter();
    if !state.is_ready(&record.node_id)
        || group_volumes.any(|volume| volume.state() == VolumeState::Unreadable)
    {
        let volume_move = failover::propose(state, &record.node_id, std::slice::from_ref(&record.name))?;
        let moves = vec![VolumeMove {
            id: id.into(),
            ..volume_move
        }];
        return Ok(Change::StartMoves(StartMoves { moves }));
    }
    if !state.may_run(&replication.to) {
        return Err(failed_precondition(format!(
            "{} is the standby, and is down",
            state.name_of_node(&replication.to)
        )));
    }
    Ok(Change::StartVolumeJob(VolumeJob {
        id: id.into(),
        kind: VolumeJobKind::Restore.into(),
        node_id: record.node_id.clone(),
        volumes: replication.volumes.clone(),
        recovery_point: replication.newest_recovery_point(),
        ..VolumeJob::default()
    }))
}
