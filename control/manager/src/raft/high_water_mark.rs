//! Remembers the newest log entry that is known to be committed (`high-water-mark.json`). This manager votes
//! only for a candidate that has this entry. Contains the notice "the disk of this manager was rolled back".
//!
//! After a backup is restored or a virtual machine is rolled back, a manager may lack entries that it had
//! acknowledged. Its vote could then elect a leader that never had those entries. So each manager learns this
//! commit high-water mark from a file outside its store, from the other managers and from the nodes
//! (`rollback_detection.rs`).

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use skep_common::{chain, disk};

use super::types::{LogId, Term, Vote, log_id};
use crate::ca::identity::{IdentityError, write_private};

/// Name of the high-water mark file in the node's state directory. The file is outside the Raft store, so it
/// can be used to detect that the store was restored from a backup. A restore of the entire disk can be
/// detected only with the help of other managers and nodes.
pub const FILE: &str = "high-water-mark.json";

/// The newest log position that is known to be committed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommitPoint {
    entry: Option<LogId>,
    /// The highest index reported by nodes. Nodes know only an entry's index, not its term.
    index: u64,
}

impl CommitPoint {
    pub fn observe(&mut self, entry: Option<LogId>) {
        self.entry = self.entry.max(entry);
    }

    pub fn observe_index(&mut self, index: u64) {
        self.index = self.index.max(index);
    }

    /// Whether a log that ends at `last` contains everything that is known to be committed.
    pub fn is_covered_by(&self, last: Option<LogId>) -> bool {
        last >= self.entry && last.map_or(0, |last| last.index) >= self.index
    }

    pub fn entry(&self) -> Option<LogId> {
        self.entry
    }

    /// Returns the highest index that is known to be committed.
    pub fn index(&self) -> u64 {
        self.entry.map_or(0, |entry| entry.index).max(self.index)
    }
}

/// The high-water mark and this manager's latest vote, as stored in [`FILE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct MarkRecord {
    raft_id: u64,
    /// `term`, `leader` (a Raft id) and `index` identify the newest entry that is known to be committed.
    term: u64,
    leader: u64,
    index: u64,
    /// Index of the newest committed entry that this manager had in its own log. It may be lower than
    /// `index`, which can come from other managers.
    own_index: u64,
    /// `vote_term` and `vote_leader` (a Raft id) are this manager's latest vote.
    vote_term: u64,
    vote_leader: u64,
}

/// A detected rollback: this manager's store lacks entries that it had acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rollback {
    /// Index of the last entry that the manager had acknowledged.
    pub acked_index: u64,
    /// Index of the last entry in the manager's store.
    pub stored_index: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum HighWaterMarkError {
    #[error("encode the commit high-water mark")]
    Encode(#[source] serde_json::Error),
    #[error("write the commit high-water mark")]
    Write(#[source] IdentityError),
}

impl Rollback {
    /// Returns the notice for users. `last` is the current end of the log.
    pub fn message(&self, last: Option<LogId>) -> String {
        let had = self.acked_index;
        let has = self.stored_index;
        let prefix = format!(
            "the disk of this manager was rolled back: its data ended with entry {has} of the swarm's log, and it had confirmed entry {had}"
        );
        if last.is_some_and(|last| last.index >= had) {
            format!("{prefix}. It has copied the rest from the other managers")
        } else {
            format!("{prefix}. It votes only for managers that have the rest, and copies it from them")
        }
    }
}

/// The newest entry that this manager knows to be committed, in memory and in [`FILE`].
pub struct HighWaterMark {
    path: PathBuf,
    raft_id: u64,
    committed: Mutex<CommitPoint>,
    written: Mutex<Option<MarkRecord>>,
    /// Whether the other managers have been queried since startup. Until then, this manager grants no votes.
    peers_queried: AtomicBool,
    /// The first rollback that was detected since startup.
    rollback: Mutex<Option<Rollback>>,
}

impl HighWaterMark {
    /// Loads the high-water mark for the store in `directory`. A damaged file is treated as missing, because
    /// this manager also learns the mark from the other managers. With `discard`, the stored mark is ignored
    /// and lost entries are accepted (`--force-new-cluster`). Blocking.
    pub fn open(directory: &Path, raft_id: u64, discard: bool) -> HighWaterMark {
        let path = file_path(directory);
        let written = match disk::read(&path) {
            Ok(_) if discard => None,
            Ok(bytes) => parse(&path, &bytes).filter(|record| record.raft_id == raft_id),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
            Err(error) => {
                tracing::warn!(
                    path = %path.display(), error = %chain(&error),
                    "cannot read the commit high-water mark"
                );
                None
            }
        };
        let mut committed = CommitPoint::default();
        // Ignore an all-zero log id. A manager with an empty log writes that id, which must not be mistaken
        // for a lost entry.
        committed.observe(
            written
                .map(|record| log_id(record.term, record.leader, record.index))
                .filter(|id| *id != log_id(0, 0, 0)),
        );
        HighWaterMark {
            path,
            raft_id,
            committed: Mutex::new(committed),
            written: Mutex::new(written),
            peers_queried: AtomicBool::new(false),
            rollback: Mutex::new(None),
        }
    }

    /// Returns this manager's latest vote, as recorded in the file.
    pub fn vote(&self) -> Option<Vote> {
        self.written
            .lock()
            .map(|record| Vote::new(Term(record.vote_term), record.vote_leader))
    }

    /// Checks whether this manager has lost log entries. `last` is the current end of its log. If the
    /// high-water mark file shows that the log was once longer, returns the newest entry that is known to be
    /// committed. Returns `None` if this manager merely lags behind the leader.
    pub fn lost_entry(&self, last: Option<LogId>) -> Option<LogId> {
        let record = (*self.written.lock())?;
        let had_more = record.own_index > last.map_or(0, |last| last.index);
        self.committed()
            .entry
            .filter(|entry| had_more && Some(*entry) > last)
    }

    pub fn committed(&self) -> CommitPoint {
        *self.committed.lock()
    }

    /// Records that `entry` is known to be committed.
    pub fn observe(&self, entry: Option<LogId>) {
        self.committed.lock().observe(entry);
    }

    /// Records that a node has seen the state at `index`.
    pub fn observe_index(&self, index: u64) {
        self.committed.lock().observe_index(index);
    }

    /// Whether a candidate whose log ends at `last` may become leader, as far as this manager knows.
    pub fn may_lead(&self, last: Option<LogId>) -> bool {
        self.peers_queried() && self.committed().is_covered_by(last)
    }

    pub fn peers_queried(&self) -> bool {
        self.peers_queried.load(Ordering::SeqCst)
    }

    pub fn set_peers_queried(&self) {
        self.peers_queried.store(true, Ordering::SeqCst);
    }

    pub fn rollback(&self) -> Option<Rollback> {
        *self.rollback.lock()
    }

    /// Records that this manager had acknowledged an entry beyond the current end of its log. Returns true if
    /// no rollback was recorded before.
    pub fn record_rollback(&self, acked: LogId, stored: Option<LogId>) -> bool {
        self.observe(Some(acked));
        let rollback = Rollback {
            acked_index: acked.index,
            stored_index: stored.map_or(0, |last| last.index),
        };
        let mut recorded = self.rollback.lock();
        let is_new = recorded.is_none();
        recorded.get_or_insert(rollback);
        is_new
    }

    /// Persists the high-water mark and `vote`. `entry` is the newest committed entry that this manager has
    /// on disk. Blocking.
    ///
    /// # Errors
    /// Fails if the file cannot be written. The old file is then kept.
    pub fn store(&self, entry: Option<LogId>, vote: &Vote) -> Result<(), HighWaterMarkError> {
        self.observe(entry);
        let committed = self.committed().entry.unwrap_or(log_id(0, 0, 0));
        let mut written = self.written.lock();
        let own_before = written.map_or(0, |record| record.own_index);
        let record = MarkRecord {
            raft_id: self.raft_id,
            term: committed.leader_id.term.0,
            leader: committed.leader_id.node_id,
            index: committed.index,
            own_index: own_before.max(entry.map_or(0, |entry| entry.index)),
            vote_term: vote.leader_id.term.0,
            vote_leader: vote.leader_id.node_id,
        };
        if *written == Some(record) {
            return Ok(());
        }
        let bytes = serde_json::to_vec(&record).map_err(HighWaterMarkError::Encode)?;
        write_private(&self.path, &bytes).map_err(HighWaterMarkError::Write)?;
        *written = Some(record);
        Ok(())
    }
}

fn parse(path: &Path, bytes: &[u8]) -> Option<MarkRecord> {
    match serde_json::from_slice(bytes) {
        Ok(record) => Some(record),
        Err(error) => {
            tracing::warn!(
                path = %path.display(), error = %chain(&error),
                "the file with the commit high-water mark is damaged"
            );
            None
        }
    }
}

/// Returns the path of the file for the store in `directory`.
pub fn file_path(directory: &Path) -> PathBuf {
    directory.with_file_name(FILE)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(term: u64, index: u64) -> Option<LogId> {
        Some(log_id(term, 1, index))
    }

    #[test]
    fn leading_requires_all_committed_entries() {
        let mut known = CommitPoint::default();
        assert!(known.is_covered_by(None));
        known.observe(id(2, 90));
        known.observe(id(1, 95));
        assert!(known.is_covered_by(id(2, 90)) && known.is_covered_by(id(3, 91)));
        assert!(!known.is_covered_by(id(2, 89)) && !known.is_covered_by(None));
        known.observe_index(92);
        assert!(!known.is_covered_by(id(3, 91)) && known.is_covered_by(id(3, 92)));
        assert_eq!(known.index(), 92);
    }

    #[test]
    fn file_outlives_store_and_is_bound_to_raft_id() {
        let directory = tempfile::tempdir().unwrap();
        let store = directory.path().join("raft");
        let mark = HighWaterMark::open(&store, 2, false);
        assert_eq!((mark.vote(), mark.committed()), (None, CommitPoint::default()));
        mark.store(id(3, 7), &Vote::new(Term(4), 1)).unwrap();
        let again = HighWaterMark::open(&store, 2, false);
        assert_eq!(again.vote(), Some(Vote::new(Term(4), 1)));
        assert!(again.committed().is_covered_by(id(3, 7)) && !again.committed().is_covered_by(id(3, 6)));
        assert_eq!(
            HighWaterMark::open(&store, 3, false).committed(),
            CommitPoint::default()
        );
        std::fs::write(file_path(&store), b"{").unwrap();
        assert_eq!(
            HighWaterMark::open(&store, 2, false).committed(),
            CommitPoint::default()
        );
    }

    #[test]
    fn observed_but_unstored_entries_are_not_lost() {
        let directory = tempfile::tempdir().unwrap();
        let store = directory.path().join("raft");
        let mark = HighWaterMark::open(&store, 2, false);
        mark.observe(id(3, 52));
        mark.store(id(3, 49), &Vote::new(Term(3), 1)).unwrap();
        let again = HighWaterMark::open(&store, 2, false);
        assert!(!again.committed().is_covered_by(id(3, 49)));
        assert_eq!(again.lost_entry(id(3, 49)), None);
        assert_eq!(again.lost_entry(id(3, 48)), id(3, 52));
    }

    #[test]
    fn no_votes_before_peers_are_queried() {
        let directory = tempfile::tempdir().unwrap();
        let mark = HighWaterMark::open(&directory.path().join("raft"), 2, false);
        assert!(!mark.may_lead(id(9, 9)));
        mark.set_peers_queried();
        assert!(mark.may_lead(id(9, 9)));
        assert!(mark.record_rollback(id(9, 12).unwrap(), id(9, 9)));
        assert!(
            !mark.record_rollback(id(9, 10).unwrap(), id(9, 9)),
            "it was noted"
        );
        assert!(!mark.may_lead(id(9, 11)) && mark.may_lead(id(9, 12)));
        let recorded = mark.rollback().unwrap();
        assert_eq!(
            recorded,
            Rollback {
                acked_index: 12,
                stored_index: 9
            }
        );
        assert!(recorded.message(id(9, 11)).contains("It votes only for"));
        assert!(recorded.message(id(9, 12)).contains("It has copied the rest"));
    }

    /// A file that does not parse counts as missing, so a new field needs a default.
    #[test]
    fn the_mark_of_the_baseline_is_read() {
        let text =
            br#"{"raft_id":1,"term":2,"leader":1,"index":38,"own_index":37,"vote_term":2,"vote_leader":1}"#;
        assert_eq!(parse(Path::new(FILE), text).unwrap().index, 38);
    }
}
