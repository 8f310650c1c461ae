//! `skep restore`: restores a swarm from a backup, with this node as its only manager. Refuses while a
//! manager of that swarm still responds. `control/orchestrator/src/restored_state.rs` changes the swarm's
//! state.
//!
//! The node gets a new key, and a new certificate signed by the backup's root, so the age of the backup does
//! not matter. The node becomes a member when `node.json` is written, and contacts no other node before that.

use std::net::SocketAddr;
use std::path::Path;

use futures_util::future::join_all;
use skep_model::recovery_requests::Losses;
use skep_orchestrator::backup_file::Backup;
use skep_orchestrator::restored_state::{Host, give_up, take_over};
use skep_orchestrator::state::ClusterState;
use skep_orchestrator::{authorization, trusted_roots};

use super::error::RunError;
use super::files::{self, MemberInfo};
use super::integrity;
use super::membership_step::Step;
use super::start::{self, ManagerConfig, RunningManager};
use crate::ca::authority::{SigningRequest, generate_csr, issue_node_certificate};
use crate::ca::{Identity, UnlockKey};
use crate::clock::Clock;
use crate::manager::Manager;
use crate::raft::restored_store::seed;
use crate::raft::store::StoreOptions;
use crate::rpc::client::ping::is_manager_at;

/// The default port of a manager. It is also tried on nodes that are workers in the backup, because they may
/// have been promoted since.
const DEFAULT_MANAGER_PORT: u16 = 2377;

/// Starts the restored manager. Also returns the unlock key, if the swarm locks its managers. On an error,
/// nothing of the swarm remains on this node. After a crash, the call can be repeated.
pub async fn restore(
    state_dir: &Path,
    backup: Backup,
    losses: Option<&Losses>,
    listen: SocketAddr,
    host: &Host,
    clock: Clock,
) -> Result<(RunningManager, Option<UnlockKey>), RunError> {
    if files::load_member_info(state_dir)?.is_some() {
        return Err(RunError::AlreadyMember);
    }
    if let Some(address) = find_running_manager(&backup.state, &clock).await {
        return Err(RunError::ManagerStillRunning { address });
    }
    let (state, identity) = new_state(backup, losses, host, &clock)?;
    let unlock_key = state.cluster.as_ref().map_or("", |cluster| &cluster.unlock_key);
    let lock = UnlockKey::from_state(unlock_key).map_err(RunError::UnlockKey)?;
    let info = MemberInfo::for_sole_manager(identity.raft_id, listen, &host.manager_address);
    let config = ManagerConfig {
        newest_level: host.max_level,
        clock,
        ..info.manager_config(state_dir, identity, lock.clone())
    };
    integrity::prepare(state_dir, Step::Restore)?;
    let started = store_and_start(config, &info, state).await;
    if started.is_err() {
        integrity::clear(state_dir)?;
    }
    Ok((started?, lock))
}

/// Returns the address of a node from the backup on which a manager of that swarm still responds.
async fn find_running_manager(state: &ClusterState, clock: &Clock) -> Option<String> {
    let root_pem = trusted_roots::trusted(state.cluster.as_ref()?);
    let addresses = state.nodes.values().filter_map(|node| {
        let default_address = || Some(SocketAddr::new(node.address.parse().ok()?, DEFAULT_MANAGER_PORT));
        node.manager_address.parse().ok().or_else(default_address)
    });
    let root_pem = &root_pem;
    let checks = addresses.map(|address: SocketAddr| async move {
        let address = address.to_string();
        is_manager_at(root_pem, clock, &address).await.then_some(address)
    });
    let checks: Vec<_> = checks.collect();
    join_all(checks).await.into_iter().flatten().next()
}

fn new_state(
    backup: Backup,
    losses: Option<&Losses>,
    host: &Host,
    clock: &Clock,
) -> Result<(ClusterState, Identity), RunError> {
    let (key_pem, csr_pem) = generate_csr()?;
    let request = SigningRequest::from_pem(&csr_pem)?;
    let node_id = backup.node_id.clone();
    let commit_proof_key = rand::random::<[u8; 32]>().to_vec();
    let mut state = take_over(backup, host, request.key_digest(), commit_proof_key, clock.now())?;
    if let Some(losses) = losses {
        give_up(&mut state, &node_id, losses, clock.now())?;
    }
    let (Some(cluster), Some(node)) = (&state.cluster, state.nodes.get(&node_id)) else {
        return Err(RunError::Certificate);
    };
    let cert_pem = issue_node_certificate(
        cluster,
        node,
        authorization::log_position(&state),
        &request,
        clock.now_s(),
    )?;
    let identity = Identity::from_pem(cert_pem, key_pem, trusted_roots::trusted(cluster));
    Ok((state, identity.ok_or(RunError::Certificate)?))
}

async fn store_and_start(
    config: ManagerConfig,
    info: &MemberInfo,
    state: ClusterState,
) -> Result<RunningManager, RunError> {
    let state_dir = &config.state_dir;
    let lock = &config.unlock;
    let raft_dir = files::raft_dir(state_dir);
    seed(
        &raft_dir,
        &config.identity,
        &config.advertise,
        state,
        lock.clone(),
    )
    .await?;
    let store = StoreOptions {
        must_exist: true,
        unlock: lock.clone(),
        ..StoreOptions::new(config.newest_level)
    };
    let barrier = |manager: Manager| async move { manager.barrier().await };
    let finish = |_: &RunningManager| {
        config.identity.store(state_dir, lock.as_ref())?;
        files::store_member_info(state_dir, info)?;
        integrity::finish(state_dir)
    };
    start::start_sole_manager(config.clone(), store, barrier, finish).await
}
