//! Builds a node's volume assignments. Each says which marker (volume id and generation) the node should find
//! beside the data, and what to do if it finds a different marker.

use std::collections::BTreeMap;

use skep_model::*;

use super::group::VolumeGroup;
use super::start_decision::{Decision, Reason, decide, may_adopt, may_be_outdated};
use super::{candidates, in_use, pins};
use crate::state::ClusterState;

pub fn assignments(state: &ClusterState, node_id: &NodeId) -> Assignments {
    let mut assignments = Assignments::default();
    if let Some(&index) = state.volume_scans.get(node_id) {
        assignments.put(VolumeScanAssignment { index });
    }
    let (own, moved): (Vec<_>, Vec<_>) = in_use::watched_on(state, node_id)
        .into_iter()
        .partition(|record| record.node_id == node_id);
    let mut reasons = blocked_reasons(state, &own);
    for record in own {
        let reason = reasons.remove(&record.id).unwrap_or_default();
        assignments.put(volume_assignment(state, record, reason));
    }
    for record in moved {
        if !assignments.volumes.contains_key(&record.name) && pins::has_stray_task(state, record, node_id) {
            // The volume has left this node, but a task here still uses it. Block that task until the planner
            // replaces it.
            assignments.put(VolumeAssignment {
                expected: record.marker(),
                source: VolumeSource::Wait.into(),
                blocked_reason: format!("volume {} is on {}", record.name, record.hostname),
                ..VolumeAssignment::default()
            });
        }
    }
    assignments
}

fn volume_assignment(
    state: &ClusterState,
    record: &VolumeRecord,
    blocked_reason: String,
) -> VolumeAssignment {
    let source = match record.is_established {
        false => record.source(),
        true if may_adopt(state, record) => VolumeSource::Adopt,
        true => VolumeSource::Wait,
    };
    let backup = record.backup.as_ref().filter(|_| source == VolumeSource::Backup);
    VolumeAssignment {
        expected: record.marker(),
        source: source.into(),
        backup: backup.map(|backup| backup.id.clone()).unwrap_or_default(),
        resumes: record.resumes,
        blocked_reason,
        users: record.users.clone(),
        state: record.state,
        is_established: record.is_established,
        may_be_copy: record.copied_to.as_ref() == Some(&record.node_id),
    }
}

/// Returns a user-facing reason for each of these volumes that must not be used. The check is cheap for a
/// volume that is in place.
pub fn blocked_reasons<'a>(
    state: &'a ClusterState,
    records: &[&'a VolumeRecord],
) -> BTreeMap<&'a VolumeId, String> {
    let is_suspect =
        |record: &&VolumeRecord| may_be_outdated(state, record) || record.state().is_unavailable();
    let mut reasons = BTreeMap::new();
    for group in VolumeGroup::for_volumes(state, records.iter().copied().filter(is_suspect)) {
        if let Decision::Wait(cause, reason) = decide(&group) {
            let text = candidates::error(&group, cause, reason);
            // A slot whose volumes are on different nodes waits alone, so other tasks may use its intact
            // volumes. `decide` reports a split only if no live node can have newer data.
            let is_split = matches!(reason, Reason::Split(_));
            let suspects = group.volumes.iter().copied().filter(is_suspect);
            let blocked = suspects.filter(|record| !is_split || record.state().is_unavailable());
            reasons.extend(blocked.map(|record| (&record.id, text.clone())));
        }
    }
    reasons
}
