//! Converts the data that a user picks with `skep volume choose` into a change to the swarm's state.

use skep_model::*;

use crate::errors::{failed_precondition, invalid, not_found};
use crate::state::{ClusterState, node_name};
use crate::volume::replication::failover;
use crate::volume_data::local_volumes;
use crate::volume_data::records::group::VolumeGroup;
use crate::volume_data::records::lookup;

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
            // The chosen node must be up. Choosing its data discards the standby copy, which may be the only
            // reachable data while the node is down.
            if !state.may_run(&choose.node_id) {
                return Err(failed_precondition(format!(
                    "node {reference} is down: start it first, or choose other data"
                )));
            }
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

fn node_id(state: &ClusterState, reference: &str) -> Result<NodeId, Rejection> {
    let nodes = state.nodes.values().filter(|node| !node.has_left);
    let found = nodes.filter(|node| node.id == reference || node_name(node) == reference);
    match Vec::from_iter(found).as_slice() {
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
