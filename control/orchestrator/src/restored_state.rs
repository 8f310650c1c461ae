//! Builds the swarm's state after `skep restore`. The new host replaces the manager that made the backup, and
//! becomes the only manager. `backup_file.rs` defines the backup file, and
//! `control/manager/src/run/restore.rs` writes the state to disk.
//!
//! These changes do not depend on the swarm's feature level, because no other manager ever applies them.

use std::sync::Arc;

use skep_model::*;

use crate::backup_file::{Backup, BackupError};
use crate::state::ClusterState;
use crate::trusted_roots;

/// The number of indexes that the restored Raft log skips. Nodes and clients may have seen indexes that were
/// written after the backup, and no index or object version may be used twice.
const INDEX_GAP: u64 = 1_000_000_000;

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
    state.apply(state.index + INDEX_GAP, &command);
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
