//! Stores the nodes' reports of the volumes on their disks. Relocates a volume if its data is found on
//! another node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_model::*;

use super::lifecycle::{establish, relocate, transfer_replications, update};
use super::removal;
use crate::apply::context::{ApplyContext, ApplyResult};
use crate::errors::failed_precondition;
use crate::state::{By, ClusterState};
use crate::volume_data::records::lookup;
use crate::volume_data::records::start_decision::{is_unavailable, pending_scan};

/// The highest plausible generation or version in a node's report. Neither grows faster than the Raft index,
/// so a higher value is forged, and incrementing it could overflow.
const MAX_COUNTER: u64 = 1 << 62;

/// Stores a node's volume report. Reports may be duplicated or late.
pub fn report(state: &mut ClusterState, at: ApplyContext, c: &ReportVolumes) -> ApplyResult {
    if !state.nodes.contains_key(&c.node_id) {
        return Ok(Applied::default());
    }
    match c.kind() {
        VolumeReportKind::Scan => {
            // A marker without a name describes a standby on the node, and not a volume.
            let mut scan = c.clone();
            scan.markers.retain(|marker| !marker.name.is_empty());
            for marker in c.markers.iter().filter(|marker| marker.name.is_empty()) {
                store_standby_marker(state, c, marker);
            }
            store_scan(state, at, &scan);
        }
        VolumeReportKind::Copying => {
            if let Some(marker) = c
                .markers
                .iter()
                .find(|marker| !is_current(state, &c.node_id, marker))
            {
                let node = state.name_of_node(&c.node_id);
                let text = format!("{node} does not have the current data of {}", marker.name);
                return Err(failed_precondition(text));
            }
            store_versions(state, c);
        }
        VolumeReportKind::Removed => {
            for marker in &c.markers {
                if is_current(state, &c.node_id, marker) {
                    removal::on_removed_by_user(state, &marker.id);
                }
            }
        }
        VolumeReportKind::Names => store_names(state, c),
    }
    Ok(Applied::default())
}

fn store_names(state: &mut ClusterState, c: &ReportVolumes) {
    let names = Vec::from_iter(BTreeSet::from_iter(c.names.iter().cloned()));
    let node_id = c.node_id.clone();
    match names.is_empty() {
        true => state.volume_names.remove(&node_id),
        false => (state.volume_names).insert(node_id.clone(), Arc::new(VolumeNames { node_id, names })),
    };
}

fn is_plausible(marker: &VolumeMarker) -> bool {
    marker.generation.max(marker.version) < MAX_COUNTER
}

/// Whether `marker` identifies its volume's current data, and that data belongs on the node.
fn is_current(state: &ClusterState, node_id: &NodeId, marker: &VolumeMarker) -> bool {
    let record = state.volumes.get(&marker.id);
    is_plausible(marker)
        && record.is_some_and(|record| record.node_id == node_id && marker.satisfies(&record.marker()))
}

fn store_versions(state: &mut ClusterState, c: &ReportVolumes) {
    for marker in &c.markers {
        if is_current(state, &c.node_id, marker) && state.volumes[marker.id.as_str()].version < marker.version
        {
            update(state, &marker.id, |record| record.version = marker.version);
        }
    }
}

/// Raises a restored record to the generation and version of the data in its standby. The volume's node had
/// that marker before it sent the data. So a lower marker on that node means that its disk was rolled back.
///
/// Only the volume's standby node may do this, and only in its response to the request for a scan. A user's
/// choice starts a new generation, so the record is then verified, and stays as it is.
fn store_standby_marker(state: &mut ClusterState, c: &ReportVolumes, marker: &VolumeMarker) {
    let Some(record) = state.volumes.get(&marker.id) else {
        return;
    };
    let is_requested = record.is_unverified && state.volume_scans.get(&c.node_id) == Some(&c.scan);
    let is_newer = (marker.generation, marker.version) > (record.generation, record.version);
    let name = std::slice::from_ref(&record.name);
    let is_standby = state
        .volume_replications
        .values()
        .any(|replication| replication.to == c.node_id && replication.covers(&record.node_id, name));
    if is_requested && is_newer && is_standby && is_plausible(marker) {
        update(state, &marker.id, |record| {
            record.generation = marker.generation;
            record.version = marker.version;
            record.is_established = true;
            record.resumes = 0;
        });
    }
}

fn store_scan(state: &mut ClusterState, at: ApplyContext, c: &ReportVolumes) {
    store_versions(state, c);
    let ids = set_replicas(state, &c.node_id, &c.markers);
    find_returned(state, c);
    for status in &c.statuses {
        set_state(state, at, c, status);
    }
    for id in ids {
        promote_replica(state, at, &id);
    }
    if state.volume_scans.get(&c.node_id) == Some(&c.scan) {
        state.volume_scans.remove(&c.node_id);
    }
    removal::collect(state);
}

/// Notes that a missing volume is back. Its node has no assignment for it while nothing needs the volume, and
/// then reports only its marker. Also notes that a rejoined host has the data that was considered lost.
fn find_returned(state: &mut ClusterState, c: &ReportVolumes) {
    for marker in &c.markers {
        if !is_current(state, &c.node_id, marker) {
            continue;
        }
        if state.volumes[marker.id.as_str()].state() == VolumeState::Missing {
            update(state, &marker.id, |record| record.set_state(VolumeState::Unknown));
        }
        if marker.is_resumed && state.volumes[marker.id.as_str()].earlier_host.is_some() {
            update(state, &marker.id, |record| record.earlier_host = None);
        }
    }
}

/// Updates `VolumeRecord::replicas`, the list of a volume's other copies, from the markers (volume id and
/// generation) that the node has found on its disk. Returns the ids of all known volumes that the managers
/// expect on the node or that the node has reported.
fn set_replicas(state: &mut ClusterState, node_id: &NodeId, markers: &[VolumeMarker]) -> BTreeSet<VolumeId> {
    let recorded = state.volumes.by(By::Node, node_id).map(|record| &record.id);
    let reported = markers.iter().map(|marker| &marker.id);
    let ids = recorded
        .chain(reported)
        .filter(|id| state.volumes.contains_key(*id));
    let ids: BTreeSet<VolumeId> = ids.cloned().collect();
    let mut reported: BTreeMap<&VolumeId, Vec<&VolumeMarker>> = BTreeMap::new();
    for marker in markers {
        reported.entry(&marker.id).or_default().push(marker);
    }
    for id in &ids {
        let record = &state.volumes[id.as_str()];
        let is_replica = |marker: &&VolumeMarker| {
            marker.name == record.name
                && is_plausible(marker)
                && (record.node_id != node_id || !marker.satisfies(&record.marker()))
        };
        let mut replicas = record.replicas.clone();
        replicas.retain(|replica| replica.node_id != node_id);
        let mut found = reported.get(id).into_iter().flatten().copied();
        replicas.extend(found.find(is_replica).map(|marker| VolumeReplica {
            node_id: node_id.clone(),
            marker: marker.clone(),
        }));
        replicas.sort_by(|one, other| one.node_id.cmp(&other.node_id));
        if replicas != record.replicas {
            update(state, id, |record| record.replicas = replicas);
        }
    }
    ids
}

fn set_state(state: &mut ClusterState, at: ApplyContext, c: &ReportVolumes, status: &VolumeStatus) {
    let Some(record) = state.volumes.get(&status.id).cloned() else {
        return;
    };
    if (&record.node_id, record.generation) != (&c.node_id, status.generation) {
        return;
    }
    // When the node reports that the data is in place, set `is_established`, which ties the volume's tasks to
    // this node. The exception is a volume that adopts the node's existing data (`Adopt`). It is established
    // only once a task runs on it, so a task that cannot start on this node may still be scheduled elsewhere.
    let has_arrived = !record.is_established && record.source() != VolumeSource::Adopt;
    if status.state() == VolumeState::InPlace && has_arrived {
        establish(state, at, &status.id);
        if !c
            .markers
            .iter()
            .any(|marker| marker.id == status.id && marker.is_restored)
        {
            update(state, &status.id, |record| record.restored = None);
        }
    } else if status.state() != record.state() {
        update(state, &status.id, |record| {
            record.set_state(status.state());
            if status.state() == VolumeState::External {
                record.is_established = false;
                record.set_source(VolumeSource::Adopt);
            }
        });
    }
}

/// Relocates the volume to a node that has reported a valid copy of it. A copy is valid if it is newer than
/// the generation in the `VolumeRecord`, or if it is on the volume's own host, which has rejoined as a new
/// node. Does nothing if a task may meanwhile have written to the data on the node that the record names.
fn promote_replica(state: &mut ClusterState, at: ApplyContext, id: &VolumeId) {
    let Some(record) = state.volumes.get(id).cloned() else {
        return;
    };
    let is_unused = pending_scan(state).is_some() || is_unavailable(state, &record);
    let newer = lookup::newer_replica(&record).filter(|_| is_unused);
    let is_gone = state.nodes.get(&record.node_id).is_none_or(|node| node.has_left);
    let rejoined = lookup::rejoined_replica(state, &record).filter(|_| is_gone);
    let Some(replica) = newer.or(rejoined) else {
        return;
    };
    if newer.is_none() {
        transfer_replications(state, &record, &replica.node_id);
    }
    update(state, id, |record| {
        record.is_established = true;
        record.generation = replica.marker.generation;
        record.version = replica.marker.version;
        record.replicas.retain(|other| other.node_id != replica.node_id);
    });
    relocate(state, at, id, &replica.node_id);
    establish(state, at, id);
}

/// Marks the volumes of a removed node as lost, unless the node's host has rejoined the swarm and still has
/// their data. Call this after the node was removed.
pub fn on_node_removed(state: &mut ClusterState, at: ApplyContext, node: &Node) {
    state.volume_scans.remove(&node.id);
    state.volume_names.remove(&node.id);
    for id in set_replicas(state, &node.id, &[]) {
        if state
            .volumes
            .get(&id)
            .is_none_or(|record| record.node_id != node.id)
        {
            continue;
        }
        let is_down = node.state() == NodeState::Down;
        update(state, &id, |record| {
            record.lost_at = if is_down { node.down_since } else { Some(at.now) }
        });
        promote_replica(state, at, &id);
        let record = &state.volumes[id.as_str()];
        let is_used = record
            .users
            .iter()
            .any(|user| lookup::slot_of(state, user).is_some());
        if lookup::is_lost(state, record) && !is_used && !lookup::is_protected(state, record) {
            state.volumes.remove(&id);
        }
    }
}

/// Marks all volumes as unverified after the managers were restored from an older state. Volumes may have
/// been moved, restored or backed up since that state was saved.
pub fn on_state_restored(state: &mut ClusterState, at: ApplyContext) {
    let has_repository = state.backup_repository.is_some();
    for id in state.volumes.keys().cloned().collect::<Vec<_>>() {
        update(state, &id, |record| {
            record.is_unverified = true;
            record.has_unrecorded_backups = has_repository;
        });
    }
    request_scans(state, at);
}

/// Requests a volume report from each node. Tasks on unverified volumes wait until all nodes that are not
/// down have reported.
pub fn request_scans(state: &mut ClusterState, at: ApplyContext) {
    if !state.volumes.is_empty() {
        let members = state
            .nodes
            .values()
            .filter(|node| !node.has_left && node.imported_role.is_none());
        state.volume_scans = members.map(|node| (node.id.clone(), at.index)).collect();
    }
}
