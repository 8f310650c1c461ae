//! Carries out `docker node promote` and `demote` on the affected node. Starts or stops the node's manager
//! while its tasks keep running, and removes the Raft store after a demotion. `leader/member_removal.rs`
//! changes the Raft group, or refuses the change.

use std::path::Path;
use std::time::Duration;

use skep_common::blocking::blocking;
use skep_model::{Managers, Roster};

use super::error::{JoinError, RunError};
use super::files::{self, MemberInfo};
use super::retained_store;
use super::start::{self, ManagerConfig, RunningManager};
use crate::ca::{Identity, UnlockKey};
use crate::clock::Clock;
use crate::raft::store::StoreOptions;
use crate::rpc::client::NodeClient;

/// How long a promoted manager may take to receive the swarm's state.
const COPY_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts the manager on a node whose certificate has the manager role. The manager is not a Raft member
/// until [`join_raft`] succeeds. `raft_id` is the id that the swarm assigned. A store with another id is left
/// over from an earlier period as a manager, and is removed. `roster` lists the current managers (see
/// `ManagerConfig::initial_roster`).
pub async fn promote(
    state_dir: &Path,
    identity: &Identity,
    raft_id: u64,
    unlock: Option<UnlockKey>,
    roster: Roster,
    clock: Clock,
    newest_level: u32,
) -> Result<RunningManager, RunError> {
    let info = files::load_member_info(state_dir)?.ok_or(RunError::NotMember)?;
    let config = ManagerConfig {
        raft_id,
        newest_level,
        initial_roster: roster,
        clock,
        ..info.manager_config(state_dir, identity.clone(), None)
    };
    if info.raft_id == raft_id {
        return start::start(ManagerConfig { unlock, ..config }).await;
    }
    remove_store(state_dir).await?;
    files::make_dir(&files::raft_dir(state_dir))?;
    let info = MemberInfo { raft_id, ..info };
    let store = StoreOptions::new(config.newest_level);
    let running = start::assemble(config, store).await?;
    // Write `node.json` only after the store exists, so that a restart finds the store that the file refers
    // to.
    match files::store_member_info(state_dir, &info) {
        Ok(()) => Ok(running),
        Err(error) => {
            running.stop().await;
            Err(error)
        }
    }
}

/// Asks the leader to make this manager a voter, or to change its address, and waits for the swarm's state.
/// Fails if the leader cannot reach this manager at its advertised address.
pub async fn join_raft(running: &RunningManager, managers: Managers) -> Result<(), JoinError> {
    let client = NodeClient::new(running.credentials(managers));
    client
        .join(&running.advertise)
        .await
        .map_err(JoinError::NotMember)?;
    let mut state = running.manager.state();
    let arrived = state.wait_for(|state| state.cluster.is_some());
    match tokio::time::timeout(COPY_TIMEOUT, arrived).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) | Err(_) => Err(JoinError::NoState),
    }
}

/// Stops a demoted node's manager, if it is running, and removes its store.
///
/// `generation` is the swarm's current generation. If the store is from an older generation, another manager
/// has run `--force-new-cluster`. In that case, the store is kept (`super::retained_store`), encrypted with
/// the unlock key `lock`.
pub async fn demote(
    state_dir: &Path,
    running: Option<RunningManager>,
    generation: u64,
    lock: Option<&UnlockKey>,
) -> Result<(), RunError> {
    let info = files::load_member_info(state_dir)?.ok_or(RunError::NotMember)?;
    if let Some(running) = running {
        let state = running.manager.state().borrow().clone();
        let stored_generation = state.cluster.as_ref().map(|cluster| cluster.generation);
        let identity = running.identity.clone();
        running.stop().await;
        if stored_generation.is_some_and(|stored_generation| stored_generation < generation) {
            retained_store::retain(state_dir, &info, &identity, lock, generation)?;
        }
    }
    files::store_member_info(state_dir, &MemberInfo { raft_id: 0, ..info })?;
    remove_store(state_dir).await
}

/// Removes the Raft store outside the async threads, because deleting a large file can take seconds.
async fn remove_store(state_dir: &Path) -> Result<(), RunError> {
    let state_dir = state_dir.to_path_buf();
    blocking(move || files::clear_raft(&state_dir)).await
}
