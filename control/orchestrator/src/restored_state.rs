//! Builds the swarm's state after `skep restore`. The new host replaces the manager that made the backup, and
//! becomes the only manager. `backup_file.rs` defines the backup file, and
//! `control/manager/src/run/restore.rs` writes the state to disk.
//!
//! These changes do not depend on the swarm's feature level, because no other manager ever applies them.

use std::sync::Arc;

use prost::Message;
use skep_model::recovery_requests::Losses;
use skep_model::*;

use crate::backup_file::{Backup, BackupError};
use crate::snapshot::SnapshotError;
use crate::state::ClusterState;
use crate::trusted_roots;

/// The least number of indexes that the restored Raft log skips. Nodes and clients may have seen indexes that were
/// written after the backup, and no index or object version may be used twice.
const INDEX_GAP: u64 = 1_000_000_000;
/// The log skips one more index for each such period of the backup's age. Two restores of one backup, such as a
/// rehearsal and the real one, thus give their volumes different generations.
const INDEX_PERIOD: Nanos = SECOND / 1000;

#[derive(Clone, Debug)]
pub struct Host {
    /// The host's IP address, without a port.
    pub address: String,
    pub data_path_address: String,
    /// The manager's address as `host:port`.
    pub manager_address: String,
    pub description: NodeDescription,
    /// The highest feature level that the host's version of Skep supports.
    pub max_level: u32,
}

/// Makes `host` the only manager in the backup's state. `key` is the digest of the host's new public key.
/// `proof_key` must be random.
pub fn take_over(
    backup: Backup,
    host: &Host,
    key: Vec<u8>,
    proof_key: Vec<u8>,
    now: Timestamp,
) -> Result<ClusterState, BackupError> {
    let mut state = backup.state;
    let change = Change::ForceNewCluster(ForceNewCluster {
        node_id: backup.node_id.clone(),
        manager_address: host.manager_address.clone(),
        commit_proof_key: proof_key,
        after_generation: 0,
    });
    let command = Command {
        now,
        change: Some(change),
        request_id: None,
    };
    // `apply` refuses this command only if the swarm or the node is missing. The next statement checks for
    // both cases.
    let periods = now.saturating_sub(backup.created_at).max(0) / INDEX_PERIOD;
    state.apply(state.index + INDEX_GAP + periods.unsigned_abs(), &command);
    let (Some(cluster), Some(node)) = (&mut state.cluster, state.nodes.get_mut(&backup.node_id)) else {
        return Err(BackupError::NoManager);
    };
    let cluster = Arc::make_mut(cluster);
    let node = Arc::make_mut(node);
    // Restart the waiting period for the next feature level. With an old backup, the period would already be
    // over, which would leave no time to downgrade nodes.
    if let Some(since) = &mut cluster.next_level_since {
        *since = now;
    }
    // This state comes from a migration from Docker Swarm and has never run on Skep. Clear `restored`, so
    // that users get no warning about the age of the data.
    if node.imported_role.take().is_some() {
        cluster.restored = None;
    }
    // Give the node a new Raft id, so that the lost host's certificate no longer counts as a manager
    // certificate.
    state.last_raft_id += 1;
    node.raft_id = state.last_raft_id;
    node.spec.role = Role::Manager.into();
    node.has_left = false;
    node.manager_address.clone_from(&host.manager_address);
    node.address.clone_from(&host.address);
    node.data_path_address.clone_from(&host.data_path_address);
    node.description = Some(host.description.clone());
    node.max_level = host.max_level;
    node.key = key;
    node.previous_key.clear();
    node.trust_digest = trusted_roots::digest(&trusted_roots::trusted(cluster));
    node.issuer_digest = trusted_roots::digest(trusted_roots::signing(cluster));
    // The host has not reported yet whether it can take tasks.
    node.state = NodeState::Unknown.into();
    node.down_since = None;
    node.message.clear();
    node.is_isolated = false;
    node.lacks_engine = false;
    node.kept_tasks.clear();
    node.address_conflict.clear();
    node.refused_hostname.clear();
    node.has_refused_key = false;
    node.clock_ahead_s = 0;
    Ok(state)
}

/// Removes the lost nodes from a restored state, and points their volumes to the newest backups. `manager` is
/// the node that this host replaces. If it is lost, it keeps its id and gives up its tasks and volumes.
///
/// A volume with a standby on a surviving node stays where it is, and so does its node. The state is too old to say
/// whether that copy is newer than the backup.
pub fn give_up(
    state: &mut ClusterState,
    manager: &NodeId,
    losses: &Losses,
    now: Timestamp,
) -> Result<(), BackupError> {
    if let (Some(config), Some(repository)) = (&losses.repository, &mut state.backup_repository) {
        let config = RepositoryAssignment::decode(config.as_slice()).map_err(SnapshotError::from)?;
        Arc::make_mut(repository).config = config;
    }
    let replications = state.volume_replications.values();
    let lost = replications.filter(|replication| losses.nodes.contains(&replication.to));
    for id in Vec::from_iter(lost.map(|replication| replication.id.clone())) {
        state.volume_replications.remove(&id);
    }
    let volumes = state.volumes.values();
    let on_lost_nodes = volumes.filter(|record| {
        losses.nodes.contains(&record.node_id) || has_no_node(state, record) && record.backup.is_some()
    });
    let (copied, lost): (Vec<_>, Vec<_>) = on_lost_nodes
        .cloned()
        .partition(|record| has_standby(state, record, losses));
    for id in lost.iter().map(|record| &record.id) {
        if let Some(mut record) = state.volumes.edit(id) {
            if let Some(backup) = backup_to_restore(&record, losses).cloned() {
                record.generation = record.generation.max(backup.generation);
                record.is_established |= backup.generation == record.generation;
                record.backup = Some(backup);
            }
            // Without any backup, the tasks wait for the user's choice, and do not start empty.
            record.has_unrecorded_backups = record.backup.is_none();
        }
    }
    for id in &losses.nodes {
        if id == manager {
            reset_manager(state, id, &lost, now);
        } else if copied.iter().all(|record| record.node_id != id) {
            remove_node(state, id, now);
        } else {
            state.volume_scans.remove(id);
        }
    }
    // The removal of the manager has marked its other volumes as lost too.
    for record in copied {
        state.volumes.insert(record.id.clone(), record);
    }
    Ok(())
}

/// Whether a slot still uses the volume, although its node was given up before the backup.
pub fn has_no_node(state: &ClusterState, record: &VolumeRecord) -> bool {
    !record.users.is_empty() && state.nodes.get(&record.node_id).is_none_or(|node| node.has_left)
}

/// Whether a node that is not lost may have a standby copy of the volume.
pub fn has_standby(state: &ClusterState, record: &VolumeRecord, losses: &Losses) -> bool {
    let name = std::slice::from_ref(&record.name);
    let mut replications = state.volume_replications.values();
    replications.any(|one| one.covers(&record.node_id, name) && !losses.nodes.contains(&one.to))
}

/// Returns the volume's newest backup, unless a user has replaced that data since.
pub fn backup_to_restore<'a>(record: &'a VolumeRecord, losses: &'a Losses) -> Option<&'a BackupRef> {
    let newest = losses.backups.get(&record.id);
    let recorded = record.backup.as_ref();
    let oldest_valid = recorded.map_or(record.generation, |backup| backup.generation);
    newest
        .filter(|backup| backup.generation >= oldest_valid)
        .or(recorded)
}

/// Whether a host's data comes from a restore that the backups know nothing of, such as a rehearsal. Its generation
/// would make it look newer than the backups.
pub fn is_from_other_restore(record: &VolumeRecord, losses: Option<&Losses>, marker: &VolumeMarker) -> bool {
    let newest = losses.and_then(|losses| backup_to_restore(record, losses));
    let known = record
        .generation
        .max(newest.map_or(0, |backup| backup.generation));
    marker.id == record.id && marker.is_restored && marker.generation > known
}

/// Applies `docker node rm --force`. The node's standbys are hidden meanwhile, because they would prevent it.
fn remove_node(state: &mut ClusterState, id: &NodeId, now: Timestamp) {
    let command = Command {
        now,
        change: Some(Change::RemoveNode(RemoveNode {
            id: id.clone(),
            force: true,
        })),
        request_id: None,
    };
    let replications = std::mem::take(&mut state.volume_replications);
    state.apply(state.index + 1, &command);
    state.volume_replications = replications;
}

/// Removes the manager's node, and adds it again without its tasks and without the `lost` volumes.
fn reset_manager(state: &mut ClusterState, id: &NodeId, lost: &[Arc<VolumeRecord>], now: Timestamp) {
    let Some(node) = state.nodes.get(id).cloned() else {
        return;
    };
    let scan = state.volume_scans.get(id).copied();
    let as_worker = Node {
        raft_id: 0,
        ..Node::clone(&node)
    };
    state.nodes.insert(id.clone(), Arc::new(as_worker));
    remove_node(state, id, now);
    Arc::make_mut(&mut state.removed_nodes).retain(|removed| removed != id);
    state.volume_scans.extend(scan.map(|index| (id.clone(), index)));
    for volume in lost.iter().filter(|record| record.node_id == id) {
        if let Some(mut record) = state.volumes.edit(&volume.id) {
            record.node_id.clear();
            // If this is the same host after all, it may report the data, and then keeps it.
            record.lost_at = None;
        }
    }
    state.nodes.insert(id.clone(), node);
}
