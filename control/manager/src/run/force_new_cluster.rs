//! `docker swarm init --force-new-cluster`: starts this node as the swarm's only manager, and keeps all
//! entries of its Raft log. `agent/node/src/daemon/force_new_cluster.rs` decides when to refuse, and
//! `control/orchestrator/src/apply/node.rs` changes the swarm's state.

use std::net::SocketAddr;
use std::path::Path;

use skep_model::{Change, ForceNewCluster};
use skep_orchestrator::restore_warning::restore_warning;

use super::error::RunError;
use super::files;
use super::start::{self, ManagerConfig, RunningManager};
use crate::ca::{Identity, UnlockKey};
use crate::manager::Manager;
use crate::raft::store::StoreOptions;

/// Starts this node's stopped manager as the only manager of its swarm, and keeps everything in its log.
/// `listen` and `advertise`, if given, replace the stored addresses. If another manager ran
/// `--force-new-cluster` and continued the swarm without this one, `after_generation` is that swarm's
/// generation. Otherwise it is 0 (see [`super::retained_store::restore_retained`]).
pub async fn force_new_cluster(
    state_dir: &Path,
    identity: &Identity,
    unlock: Option<UnlockKey>,
    listen: Option<SocketAddr>,
    advertise: Option<String>,
    after_generation: u64,
    newest_level: u32,
) -> Result<RunningManager, RunError> {
    let mut info = files::load_member_info(state_dir)?.ok_or(RunError::NotMember)?;
    info.listen = listen.unwrap_or(info.listen);
    info.advertise = advertise.unwrap_or(info.advertise);
    info.managers = vec![info.advertise.clone()];
    let config = ManagerConfig {
        newest_level,
        ..info.manager_config(state_dir, identity.clone(), unlock.clone())
    };
    let store = StoreOptions {
        newest_level,
        must_exist: true,
        unlock,
        force_new_cluster_addr: Some(info.advertise.clone()),
    };
    let change = Change::ForceNewCluster(ForceNewCluster {
        node_id: identity.node_id.clone(),
        manager_address: info.advertise.clone(),
        commit_proof_key: rand::random::<[u8; 32]>().to_vec(),
        after_generation,
    });
    let propose = |manager: Manager| {
        let change = change.clone();
        async move { manager.propose(change).await }
    };
    let finish = |running: &RunningManager| {
        let state = running.manager.state().borrow().clone();
        if let Some(restored) = state.cluster.as_ref().and_then(|cluster| cluster.restored) {
            tracing::warn!("{}", restore_warning(&restored));
        }
        files::store_member_info(state_dir, &info)
    };
    start::start_sole_manager(config, store, propose, finish).await
}
