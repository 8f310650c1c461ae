//! Stores the Raft log and the vote for openraft. Both are fully checked at each start. `log/tables.rs`
//! defines the tables.
//!
//! One thread (`log/writer.rs`) writes all pending changes in one two-phase commit, and then acknowledges
//! them. A failed commit stops the manager, because the contents of the disk are then unknown.
//!
//! The Raft core sends no heartbeats while it waits for this store. So appends and purges return before they
//! are on disk.

mod file;
mod sizes;
mod startup;
mod tables;
mod weak_reader;
mod writer;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, stream};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use parking_lot::{Mutex, RwLock};
use redb::DatabaseError;
use tokio::sync::oneshot;

use super::halt::Halt;
use super::record::*;
use super::store_encryption::Sealer;
use super::types::*;
use tables::{Bounds, COMMITTED, PURGED, Shared, VOTE};
use writer::{Op, Writer};

pub use tables::{LogError, RECOVERY_HINT};
pub use weak_reader::WeakLogReader;

/// The number of attempts to open the store, which a stopped member may still hold open. With
/// [`OPEN_RETRY_DELAY`], they take 20 seconds in total.
const OPEN_ATTEMPTS: u32 = 400;
const OPEN_RETRY_DELAY: Duration = Duration::from_millis(50);
/// The max bytes of entries that the leader reads and sends at a time, unless a single entry is larger.
const MAX_APPEND_BYTES: u64 = 1 << 20;

/// openraft's log store. Clones read the same log.
#[derive(Clone)]
pub struct LogStore {
    shared: Arc<Shared>,
    writer: Arc<Writer>,
}

impl LogStore {
    /// Opens the log, verifies every page and every encrypted record, and checks for gaps. With `must_exist`,
    /// a missing file is an error instead of a new log. Blocking.
    pub fn open(path: &Path, sealer: Arc<Sealer>, must_exist: bool) -> Result<LogStore, LogError> {
        let is_new = file::is_missing_or_empty(path)?;
        if must_exist && is_new {
            return Err(LogError::Missing {
                path: path.to_path_buf(),
            });
        }
        let database = if is_new {
            file::create(path)?
        } else {
            file::open(path)?
        };
        let shared = Shared {
            database,
            sealer,
            pending: RwLock::new(BTreeMap::new()),
            committed: Mutex::new(None),
            tip: Mutex::new(None),
            writing_since: Mutex::new(None),
            purged: Mutex::new(None),
            sizes: Mutex::default(),
            halt: Halt::default(),
            #[cfg(test)]
            delay: tables::Delay::default(),
        };
        shared.prepare(path, must_exist)?;
        if is_new {
            file::persist(path)?;
        }
        *shared.purged.lock() = shared.meta::<LogIdRecord>(PURGED)?.map(LogId::from);
        shared.check()?;
        let committed = shared.meta::<LogIdRecord>(COMMITTED)?.map(LogId::from);
        *shared.committed.lock() = committed;
        *shared.tip.lock() = shared.last()?;
        let shared = Arc::new(shared);
        let writer = Arc::new(Writer::spawn(shared.clone()));
        Ok(LogStore { shared, writer })
    }

    /// Like [`Self::open`] for a log that must exist, but waits until a member that was just stopped has
    /// released the file. A request in flight may hold the file for a moment. Blocking.
    pub fn open_released(path: &Path, sealer: &Arc<Sealer>) -> Result<LogStore, LogError> {
        for _ in 0..OPEN_ATTEMPTS {
            match Self::open(path, sealer.clone(), true) {
                Err(LogError::Open {
                    source: DatabaseError::DatabaseAlreadyOpen,
                    ..
                }) => std::thread::sleep(OPEN_RETRY_DELAY),
                opened => return opened,
            }
        }
        Self::open(path, sealer.clone(), true)
    }

    /// Returns the id of the last entry that was purged from the log.
    pub fn purged(&self) -> Option<LogId> {
        self.shared.purged()
    }

    /// This member's last vote. Blocking.
    pub fn vote(&self) -> Result<Option<Vote>, LogError> {
        Ok(self.shared.meta::<VoteRecord>(VOTE)?.map(Vote::from))
    }

    /// The handle through which this log halts its manager.
    pub fn halt(&self) -> Halt {
        self.shared.halt.clone()
    }

    /// A reader that does not keep the log open.
    pub fn weak_reader(&self) -> WeakLogReader {
        WeakLogReader::new(&self.shared)
    }

    async fn submit(&self, make: impl FnOnce(oneshot::Sender<()>) -> Op) -> Result<(), LogError> {
        let (done, wait) = oneshot::channel();
        self.writer.send(make(done))?;
        wait.await.map_err(|_| LogError::WriterGone)
    }

    fn state(&self) -> Result<LogState<TypeConfig>, LogError> {
        Ok(LogState {
            last_purged_log_id: self.shared.purged(),
            last_log_id: self.shared.last()?,
        })
    }

    /// Waits until the entries up to and including `index` are on disk.
    async fn wait_until_written(&self, index: u64) -> Result<(), LogError> {
        let mut commits = self.writer.commits.clone();
        let written = commits.wait_for(|()| self.shared.first_unwritten().is_none_or(|first| first > index));
        written.await.map(drop).map_err(|_| LogError::WriterGone)
    }

    /// Returns entries from the start of a range: as many as fit into `limit` bytes, but at least one. The
    /// disk is read on another thread.
    async fn entries(&self, bounds: Bounds, limit: u64) -> Result<Vec<LogEntry>, LogError> {
        // Purged entries stay on disk until the writer's next commit.
        let kept = self.shared.purged().map_or(0, |id| id.index + 1);
        let bounds = (Bound::Included(start_index(bounds).max(kept)), bounds.1);
        if is_empty(bounds) {
            return Ok(Vec::new());
        }
        // Read `pending` before the disk. An entry leaves `pending` only after it is on disk, so this order
        // misses no entry.
        let mut entries = Vec::new();
        extend_up_to(
            &mut entries,
            limit,
            self.shared.pending.read().range(bounds).map(|(_, entry)| entry),
        );
        let before = match entries.first() {
            Some(first) => (bounds.0, Bound::Excluded(first.log_id.index)),
            None => bounds,
        };
        // Usually no disk read is needed, because the leader sends most entries while they are still pending.
        if is_empty(before) {
            return Ok(entries);
        }
        let shared = self.shared.clone();
        let stored = tokio::task::spawn_blocking(move || shared.read_stored(before, limit)).await;
        let mut stored = stored.map_err(LogError::Task)??;
        let next = stored.last().map(|last| last.log_id.index + 1);
        if next.is_none() || next == entries.first().map(|first| first.log_id.index) {
            extend_up_to(&mut stored, limit, entries.iter());
        }
        Ok(stored)
    }
}

/// Appends entries from `more` as long as the total fits into `limit` bytes. The first entry is added
/// whatever its size.
fn extend_up_to<'a>(entries: &mut Vec<LogEntry>, limit: u64, more: impl Iterator<Item = &'a LogEntry>) {
    let mut bytes: u64 = entries.iter().map(entry_bytes).sum();
    for entry in more {
        bytes += entry_bytes(entry);
        if bytes > limit && !entries.is_empty() {
            return;
        }
        entries.push(entry.clone());
    }
}

/// Whether the range is empty. Callers must check this, because `BTreeMap::range` and redb panic or fail on a
/// range that ends before it starts.
fn is_empty(bounds: Bounds) -> bool {
    let start = start_index(bounds);
    match bounds.1 {
        Bound::Included(index) => start > index,
        Bound::Excluded(index) => start >= index,
        Bound::Unbounded => false,
    }
}

fn start_index(bounds: Bounds) -> u64 {
    match bounds.0 {
        Bound::Included(index) => index,
        Bound::Excluded(index) => index.saturating_add(1),
        Bound::Unbounded => 0,
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<LogEntry>> {
        let bounds = (range.start_bound().cloned(), range.end_bound().cloned());
        Ok(self.entries(bounds, u64::MAX).await?)
    }

    /// Reads the entries to apply, and waits until they are on disk. A quorum without this member may have
    /// committed them, and a crash must not lose an entry that this member has applied.
    async fn entries_stream<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<LogEntry>> + OptionalSend {
        let read = async {
            let entries = self.try_get_log_entries(range).await?;
            if let Some(last) = entries.last() {
                self.wait_until_written(last.log_id.index).await?;
            }
            Ok(entries)
        };
        stream::iter(match read.await {
            Ok(entries) => entries.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        })
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.vote()?)
    }

    /// Reads the entries for one append request to another member.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        let bounds = (Bound::Included(start), Bound::Excluded(end));
        Ok(self.entries(bounds, MAX_APPEND_BYTES).await?)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        Ok(self.state()?)
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let vote = *vote;
        Ok(self.submit(|done| Op::Vote { vote, done }).await?)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        *self.shared.committed.lock() = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(*self.shared.committed.lock())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<LogEntry> = entries.into_iter().collect();
        {
            let (mut pending, mut sizes) = (self.shared.pending.write(), self.shared.sizes.lock());
            for entry in &entries {
                sizes.record(entry.log_id.index, entry_bytes(entry));
                pending.insert(entry.log_id.index, entry.clone());
            }
        }
        if let Some(last) = entries.last() {
            *self.shared.tip.lock() = Some(last.log_id);
        }
        Ok(self.writer.send(Op::Append { entries, callback })?)
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = last.map_or(0, |id| id.index + 1);
        self.shared.sizes.lock().truncate(from);
        Ok(self.submit(|done| Op::Truncate { from, done }).await?)
    }

    /// openraft calls this only once a snapshot with the entries is on disk. A crash may undo the purge.
    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.shared.record_purge(upto);
        Ok(self.writer.send(Op::Purge { upto })?)
    }
}

#[cfg(test)]
mod tests;
