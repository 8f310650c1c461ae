//! Decides which data the tasks of a group of volumes may start on.

use skep_model::*;

use super::group::VolumeGroup;
use super::lookup;
use crate::state::ClusterState;

pub enum Decision<'a> {
    /// The tasks may start. Each volume has valid data, or it is already decided where its data will come
    /// from.
    Start,
    /// The data of these volumes is gone, and nothing newer than their recorded backups is known. Each volume
    /// gets a new generation. That generation starts from the volume's backup, or empty if there is no
    /// backup. An unpinned volume starts from what its node has.
    Recover(Vec<&'a VolumeRecord>),
    /// The tasks wait because of this volume.
    Wait(&'a VolumeRecord, Reason<'a>),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Reason<'a> {
    /// The record may be outdated, and the given node has not reported its volumes yet.
    Unscanned(&'a NodeId),
    /// The given node has a newer generation of the volume than the record.
    NewerOn(&'a NodeId),
    /// The tasks also need the given volume, which is on another node.
    Split(&'a VolumeRecord),
    /// The data is unavailable, and a user must choose what replaces it.
    Unavailable,
    /// The data is unavailable, and its backup is from a different time than the data of the given volume.
    Inconsistent(&'a VolumeRecord),
    /// The volume could be restored from its backup, but every node already uses another volume of that name.
    /// Only `placement.rs` returns this reason.
    NoFreeNode,
    /// The volume could be restored from its backup, but the tasks also need the given volume, whose node uses
    /// another volume of that name. On the given node, the name is free. Only `placement.rs` returns this
    /// reason.
    NameInUse(&'a VolumeRecord, &'a NodeId),
}

pub fn decide<'a>(group: &VolumeGroup<'a>) -> Decision<'a> {
    let state = group.state;
    if group.is_unpinned() {
        // As in Swarm, the tasks use whatever the node has.
        let mut gone = group.volumes.clone();
        gone.retain(|record| is_unavailable(state, record) && !lookup::is_being_replaced(state, record));
        return if gone.is_empty() {
            Decision::Start
        } else {
            Decision::Recover(gone)
        };
    }
    for record in group.volumes.iter().copied() {
        if let Some(replica) = lookup::newer_replica(record) {
            return Decision::Wait(record, Reason::NewerOn(&replica.node_id));
        }
        if let Some(node_id) = pending_scan(state).filter(|_| record.is_unverified) {
            return Decision::Wait(record, Reason::Unscanned(node_id));
        }
    }
    let mut pinned = (group.volumes.iter().copied()).filter(|record| lookup::is_pinned(state, record));
    if let Some(first) = pinned.next()
        && let Some(other) = pinned.find(|other| other.node_id != first.node_id)
    {
        return Decision::Wait(other, Reason::Split(first));
    }
    let (gone, intact): (Vec<_>, Vec<_>) =
        (group.volumes.iter().copied()).partition(|record| is_unavailable(state, record));
    if gone.is_empty() || gone.iter().any(|record| lookup::is_being_replaced(state, record)) {
        return Decision::Start;
    }
    for record in gone.iter().copied() {
        if let Some(reason) = failed_precondition(group, record) {
            return Decision::Wait(record, reason);
        }
    }
    match inconsistency(group, &gone, &intact) {
        Some((record, other)) => Decision::Wait(record, Reason::Inconsistent(other)),
        None => Decision::Recover(gone),
    }
}

/// Returns a node that is not down and has not reported its volumes yet.
pub fn pending_scan(state: &ClusterState) -> Option<&NodeId> {
    let mut nodes = state.volume_scans.keys();
    nodes.find(|node_id| state.may_run(node_id))
}

/// Whether the volume lacks its valid data, and nothing has been chosen to replace it.
pub fn is_unavailable(state: &ClusterState, record: &VolumeRecord) -> bool {
    let is_lost = lookup::is_lost(state, record);
    match (record.has_data(), record.state()) {
        (false, found) => {
            record.source() == VolumeSource::Adopt && found == VolumeState::Mismatch && !is_lost
        }
        (true, _) if is_lost => true,
        // If no other data of the volume is known, the node uses whatever is on its disk.
        (true, VolumeState::Missing | VolumeState::Unmarked | VolumeState::Unreadable) => {
            !may_adopt(state, record)
        }
        (true, found) => matches!(found, VolumeState::Mismatch | VolumeState::Absent),
    }
}

/// Whether the node may use whatever is on its disk as the volume's data. This is allowed only if no other
/// data of the volume is known or can appear later.
pub fn may_adopt(state: &ClusterState, record: &VolumeRecord) -> bool {
    record.is_established && !may_be_outdated(state, record) && !lookup::is_protected(state, record)
}

/// Whether a node has, or may have, a newer generation than the record.
pub fn may_be_outdated(state: &ClusterState, record: &VolumeRecord) -> bool {
    record.is_unverified && (!state.volume_scans.is_empty() || lookup::newer_replica(record).is_some())
}

/// Returns the reason if automatic recovery is unsafe, because data newer than the recorded backup may exist.
fn failed_precondition<'a>(group: &VolumeGroup<'a>, record: &'a VolumeRecord) -> Option<Reason<'a>> {
    let state = group.state;
    if let Some(node_id) = state.volume_scans.keys().next().filter(|_| record.is_unverified) {
        return Some(Reason::Unscanned(node_id));
    }
    let is_doubtful = !lookup::is_lost(state, record)
        && match record.state() {
            VolumeState::Missing => !record.is_established,
            VolumeState::Unmarked => group.backup_of(record).is_some(),
            _ => true,
        };
    let has_newer = lookup::newest_standby(state, record).is_some()
        || record.has_unrecorded_backups && group.uses_backups(record);
    (is_doubtful || has_newer).then_some(Reason::Unavailable)
}

/// Finds two volumes of the group whose data would be from different times if the `gone` volumes were
/// restored from their backups. The first volume of the pair is one that would be restored.
fn inconsistency<'a>(
    group: &VolumeGroup<'a>,
    gone: &[&'a VolumeRecord],
    intact: &[&'a VolumeRecord],
) -> Option<(&'a VolumeRecord, &'a VolumeRecord)> {
    let backup_id = |record| group.backup_of(record).map(|backup| &backup.id);
    let restored = gone.iter().copied().find(|record| backup_id(record).is_some())?;
    let differs = |record| backup_id(record).is_some_and(|id| Some(id) != backup_id(restored));
    let mut saved = intact
        .iter()
        .copied()
        .filter(|record| backup_id(record).is_some());
    let other = saved.find(|record| record.has_data() || differs(record));
    Some((
        restored,
        other.or_else(|| gone.iter().copied().find(|record| differs(record)))?,
    ))
}
