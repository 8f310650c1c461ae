//! Changes the Raft log before the manager starts. With `--force-new-cluster`, this manager becomes the only
//! member. `run/force_new_cluster.rs` has the other steps for that option.

use openraft::EntryPayload;

use super::tables::{Shared, VOTE, database_error};
use super::writer::{append, purge, put_meta};
use super::{LogError, LogStore};
use crate::raft::record::*;
use crate::raft::types::*;

impl LogStore {
    /// Purges the entire log if its last index is lower than the snapshot's. That happens after a crash
    /// during the installation of a snapshot from the leader. Blocking.
    ///
    /// openraft has the same check, but compares terms before indexes. So it would keep the shorter log of a
    /// former leader, and the next append would leave a gap.
    pub fn catch_up_with(&self, snapshot_end: LogId) -> Result<(), LogError> {
        if self
            .shared
            .last()?
            .is_some_and(|last| last.index >= snapshot_end.index)
        {
            return Ok(());
        }
        let transaction = self.shared.begin()?;
        purge(&self.shared, &transaction, snapshot_end)?;
        transaction.commit().map_err(database_error("commit"))?;
        self.shared.record_purge(snapshot_end);
        Ok(())
    }

    /// Appends a membership with only this member, in a new term. The entire log then counts as committed,
    /// without a quorum (etcd and swarmkit do the same: manager/state/raft/storage.go). Blocking.
    pub fn force_single_member(&self, raft_id: u64, member: Member) -> Result<(), LogError> {
        let vote = self.vote()?;
        let last = self.state()?.last_log_id;
        let term = vote
            .map_or(0, |vote| vote.leader_id.term.0)
            .max(last.map_or(0, |id| id.leader_id.term.0))
            + 1;
        let log_id = log_id(term, raft_id, last.map_or(0, |id| id.index + 1));
        let entry = LogEntry {
            log_id,
            payload: EntryPayload::Membership(single_voter(raft_id, member)),
        };
        write_now(&self.shared, &Vote::new(Term(term), raft_id), Some(entry))?;
        *self.shared.tip.lock() = Some(log_id);
        Ok(())
    }

    /// Stores `recorded`, a vote that this manager is known to have cast, unless the store has that vote or a
    /// later one. Blocking.
    pub fn restore_vote(&self, recorded: Vote) -> Result<(), LogError> {
        if self
            .vote()?
            .is_some_and(|stored| stored.leader_id >= recorded.leader_id)
        {
            return Ok(());
        }
        write_now(&self.shared, &recorded, None)
    }
}

/// Writes a vote, and an entry if there is one.
fn write_now(shared: &Shared, vote: &Vote, entry: Option<LogEntry>) -> Result<(), LogError> {
    let transaction = shared.begin()?;
    put_meta(shared, &transaction, VOTE, &VoteRecord::from(*vote))?;
    append(shared, &transaction, entry.as_slice())?;
    transaction.commit().map_err(database_error("commit"))
}
