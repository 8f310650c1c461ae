//! Writes the Raft store for a restored backup. The store starts with the given state and one member.
//! `run/restore.rs` has the other steps of a restore.

use std::path::Path;
use std::sync::Arc;

use openraft::storage::{RaftLogStorage, RaftStateMachine};
use prost::Message;
use skep_orchestrator::snapshot::encode;
use skep_orchestrator::state::ClusterState;

use super::log::LogStore;
use super::record::BodyRecord;
use super::state_machine::StateMachine;
use super::store::{GroupError, KEY_FILE, LOG_FILE, SNAPSHOT_FILE};
use super::store_encryption::{self, Sealer};
use super::types::*;
use crate::ca::{Identity, UnlockKey};

const FIRST_TERM: u64 = 1;

/// Creates the store in the empty `directory`. `address` is the member's `host:port`. The data key is
/// encrypted with the unlock key `lock` before it is first used. On an error, the caller must remove the
/// directory.
pub async fn seed(
    directory: &Path,
    identity: &Identity,
    address: &str,
    state: ClusterState,
    lock: Option<UnlockKey>,
) -> Result<(), GroupError> {
    let raft_id = identity.raft_id;
    let last = log_id(FIRST_TERM, raft_id, state.index);
    let member = Member {
        node_id: identity.node_id.clone(),
        address: address.to_string(),
    };
    let meta = SnapshotMeta {
        last_log_id: Some(last),
        last_membership: StoredMembership::new(Some(last), single_voter(raft_id, member)),
    };
    let directory = directory.to_path_buf();
    let identity = identity.clone();
    let opening = move || -> Result<_, GroupError> {
        let keys = directory.join(KEY_FILE);
        let sealer = Arc::new(Sealer::open(
            &keys,
            &identity.cluster_id,
            &identity.node_id,
            None,
        )?);
        store_encryption::relock(&keys, None, &[lock.as_ref()])?;
        let log = LogStore::open(&directory.join(LOG_FILE), sealer.clone(), false)?;
        let machine = StateMachine::open(&directory.join(SNAPSHOT_FILE), sealer, state.level(), log.halt())?;
        let body = BodyRecord {
            state: encode(&state),
            firsts: vec![last.into()],
        };
        Ok((log, machine, body.encode_to_vec()))
    };
    let opened = tokio::task::spawn_blocking(opening).await;
    let (mut log, mut machine, body) = opened.map_err(GroupError::Task).flatten()?;
    let written = async {
        machine.install_snapshot(&meta, body).await?;
        log.purge(last).await?;
        // This waits for the purge, too, because the log is written in order.
        log.save_vote(&Vote::new(Term(FIRST_TERM), raft_id)).await
    };
    written.await.map_err(GroupError::Seed)
}
