//! The Raft log and vote on disk (`raft.redb`), checked completely at each start. Contains the errors for a log that is missing,
//! has a hole or cannot be opened. How it is written: `log/writer.rs`; advice for damaged files: `damage.rs`.
//!
//! One writer thread takes everything that waits, writes it in one two-phase commit, and then acknowledges it. A failed commit
//! stops the manager, because nobody knows then what is on the disk.

mod offline;
mod peek;
mod sizes;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::ops::{Bound, RangeBounds};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{CommittedLeaderId, EntryPayload, LogState, OptionalSend, RaftLogReader};
use prost::Message;
use redb::{Database, DatabaseError, ReadableDatabase, ReadableTable, TableDefinition};
use tokio::sync::oneshot;

use super::damage::WAY_BACK;
use super::halt::{Halt, unwritable};
use super::record::*;
use super::seal::{SealError, Sealer};
use super::types::*;
pub use peek::Peek;
use sizes::Sizes;
use writer::{Op, Writer};

/// How often is looked whether a stopped member has let go of its store, and the pause between: twenty seconds.
const LOOKS: u32 = 400;
const PAUSE: Duration = Duration::from_millis(50);
/// Bytes of entries that the leader reads and sends at a time, unless a single entry is larger.
const APPEND: u64 = 1 << 20;
const LOG: TableDefinition<u64, &[u8]> = TableDefinition::new("log");
const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");
const LOG_NAME: &str = "log";
/// Names in `meta`; also the table names that those records are sealed for.
const VOTE: &str = "vote";
const PURGED: &str = "purged";
const COMMITTED: &str = "committed";
const BIRTH: &str = "birth";

#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error(
        "{path} is missing, empty or of another time than the rest of the Raft store. {}",
        WAY_BACK
    )]
    Missing { path: PathBuf },
    #[error("open {path}")]
    Open {
        path: PathBuf,
        source: redb::DatabaseError,
    },
    #[error("{operation} in the Raft log")]
    Database {
        operation: &'static str,
        #[source]
        source: Box<redb::Error>,
    },
    #[error("the Raft log has a hole before index {index}")]
    Hole { index: u64 },
    #[error(transparent)]
    Seal(#[from] SealError),
    #[error("record {index} of {table} has the wrong type")]
    Decode {
        table: &'static str,
        index: u64,
        source: prost::DecodeError,
    },
    #[error("the writer of the Raft log is gone")]
    WriterGone,
    #[error("the task that reads the Raft log failed")]
    Task(#[source] tokio::task::JoinError),
}

impl LogError {
    /// Why the log cannot be written, for users.
    fn reason(&self) -> String {
        match self {
            LogError::Database { source, .. } => match &**source {
                redb::Error::Io(error) => unwritable(error),
                other => format!("{self}: {other}"),
            },
            other => other.to_string(),
        }
    }
}

fn database<E: Into<redb::Error>>(operation: &'static str) -> impl FnOnce(E) -> LogError {
    move |error| LogError::Database {
        operation,
        source: Box::new(error.into()),
    }
}

/// What writer, readers and store share.
struct Shared {
    database: Database,
    sealer: Arc<Sealer>,
    /// Entries that were handed to the writer and are not on disk yet.
    pending: RwLock<BTreeMap<u64, LogEntry>>,
    /// Written with the next commit: losing it costs nothing but a later start of apply.
    committed: Mutex<Option<LogId>>,
    /// The last entry that was appended, on disk or not; one that was truncated counts until another takes its place.
    tip: Mutex<Option<LogId>>,
    sizes: Mutex<Sizes>,
    /// Stops the manager when a write fails.
    halt: Halt,
    #[cfg(test)]
    delay: Delay,
}

/// For tests: how much longer every write takes, in milliseconds.
#[cfg(test)]
#[derive(Clone, Default)]
pub(crate) struct Delay(Arc<std::sync::atomic::AtomicU64>);

#[cfg(test)]
impl Delay {
    pub(crate) fn set(&self, delay: Duration) {
        self.0
            .store(delay.as_millis() as u64, std::sync::atomic::Ordering::Release);
    }

    /// Blocks for that long, or until it is made shorter.
    fn wait(&self) {
        let start = tokio::time::Instant::now();
        while start.elapsed().as_millis() < u128::from(self.0.load(std::sync::atomic::Ordering::Acquire)) {
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

/// openraft's log store. Clones read the same log.
#[derive(Clone)]
pub struct LogStore {
    shared: Arc<Shared>,
    writer: Arc<Writer>,
}

impl LogStore {
    /// Opens the log and checks all of it: every page, every seal, no hole. With `must_exist` an absent file is an error
    /// instead of a new log. Blocking.
    pub fn open(path: &Path, sealer: Arc<Sealer>, must_exist: bool) -> Result<LogStore, LogError> {
        let empty = std::fs::metadata(path)
            .map(|meta| meta.len() == 0)
            .unwrap_or(true);
        if must_exist && empty {
            return Err(LogError::Missing {
                path: path.to_path_buf(),
            });
        }
        let database = Database::builder()
            .set_cache_size(16 << 20)
            .set_check_integrity_on_open(true)
            .create(path)
            .map_err(|source| LogError::Open {
                path: path.to_path_buf(),
                source,
            })?;
        let shared = Shared {
            database,
            sealer,
            pending: RwLock::new(BTreeMap::new()),
            committed: Mutex::new(None),
            tip: Mutex::new(None),
            sizes: Mutex::default(),
            halt: Halt::default(),
            #[cfg(test)]
            delay: Delay::default(),
        };
        shared.prepare(path, must_exist)?;
        shared.check()?;
        let committed = shared.meta::<LogIdRecord>(COMMITTED)?.map(LogId::from);
        *lock(&shared.committed) = committed;
        *lock(&shared.tip) = shared.last()?;
        let shared = Arc::new(shared);
        let writer = Arc::new(Writer::spawn(shared.clone()));
        Ok(LogStore { shared, writer })
    }

    /// As [`Self::open`] of a log that must exist, once the member that was just stopped has let go of it: a request that is
    /// under way may hold it for a moment. Blocking.
    pub fn open_released(path: &Path, sealer: &Arc<Sealer>) -> Result<LogStore, LogError> {
        for _ in 0..LOOKS {
            match Self::open(path, sealer.clone(), true) {
                Err(LogError::Open {
                    source: DatabaseError::DatabaseAlreadyOpen,
                    ..
                }) => std::thread::sleep(PAUSE),
                opened => return opened,
            }
        }
        Self::open(path, sealer.clone(), true)
    }

    /// The last entry that only the snapshot holds. Blocking.
    pub fn purged(&self) -> Result<Option<LogId>, LogError> {
        self.shared.purged()
    }

    /// What this member voted for last. Blocking.
    pub fn vote(&self) -> Result<Option<Vote>, LogError> {
        Ok(self.shared.meta::<VoteRecord>(VOTE)?.map(Vote::from))
    }

    /// Says when this log stops its manager.
    pub fn halt(&self) -> Halt {
        self.shared.halt.clone()
    }

    /// A look into the log that does not hold it.
    pub fn peek(&self) -> Peek {
        Peek::new(&self.shared)
    }

    #[cfg(test)]
    pub(crate) fn delay(&self) -> Delay {
        self.shared.delay.clone()
    }

    async fn submit(&self, make: impl FnOnce(oneshot::Sender<()>) -> Op) -> Result<(), LogError> {
        let (done, wait) = oneshot::channel();
        self.writer.send(make(done))?;
        wait.await.map_err(|_| LogError::WriterGone)
    }

    fn state(&self) -> Result<LogState<TypeConfig>, LogError> {
        let last_pending = read(&self.shared.pending)
            .last_key_value()
            .map(|(_, entry)| entry.log_id);
        let last_log_id = match last_pending {
            Some(id) => Some(id),
            None => self.shared.last()?,
        };
        Ok(LogState {
            last_purged_log_id: self.shared.purged()?,
            last_log_id,
        })
    }

    /// The first entries of a range that fit into `limit` bytes, and one entry at least. The disk is read on another thread.
    async fn entries(&self, bounds: Bounds, limit: u64) -> Result<Vec<LogEntry>, LogError> {
        if is_empty(bounds) {
            return Ok(Vec::new());
        }
        // Pending before stored: an entry that leaves `pending` meanwhile is stored already.
        let mut entries = Vec::new();
        fill(
            &mut entries,
            limit,
            read(&self.shared.pending).range(bounds).map(|(_, entry)| entry),
        );
        let before = match entries.first() {
            Some(first) => (bounds.0, Bound::Excluded(first.log_id.index)),
            None => bounds,
        };
        // The leader sends most entries before they are on its own disk.
        if is_empty(before) {
            return Ok(entries);
        }
        let shared = self.shared.clone();
        let stored = tokio::task::spawn_blocking(move || shared.stored(before, limit)).await;
        let mut stored = stored.map_err(LogError::Task)??;
        let next = stored.last().map(|last| last.log_id.index + 1);
        if next.is_none() || next == entries.first().map(|first| first.log_id.index) {
            fill(&mut stored, limit, entries.iter());
        }
        Ok(stored)
    }
}

type Bounds = (Bound<u64>, Bound<u64>);

/// Adds entries while all fit into `limit` bytes. The first entry always fits.
fn fill<'a>(entries: &mut Vec<LogEntry>, limit: u64, more: impl Iterator<Item = &'a LogEntry>) {
    let mut bytes: u64 = entries.iter().map(entry_bytes).sum();
    for entry in more {
        bytes += entry_bytes(entry);
        if bytes > limit && !entries.is_empty() {
            return;
        }
        entries.push(entry.clone());
    }
}

/// `BTreeMap::range` and redb panic or fail on a range that ends before it starts.
fn is_empty(bounds: Bounds) -> bool {
    let start = match bounds.0 {
        Bound::Included(index) => index,
        Bound::Excluded(index) => index.saturating_add(1),
        Bound::Unbounded => 0,
    };
    match bounds.1 {
        Bound::Included(index) => start > index,
        Bound::Excluded(index) => start >= index,
        Bound::Unbounded => false,
    }
}

/// A panicking holder leaves the data whole here: every critical section is one assignment or map operation.
fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

fn read<T>(lock: &RwLock<T>) -> std::sync::RwLockReadGuard<'_, T> {
    lock.read().unwrap_or_else(std::sync::PoisonError::into_inner)
}

fn write<T>(lock: &RwLock<T>) -> std::sync::RwLockWriteGuard<'_, T> {
    lock.write().unwrap_or_else(std::sync::PoisonError::into_inner)
}

impl Shared {
    /// Makes the tables of a new log; in an old one the birth record proves that the file is this node's.
    fn prepare(&self, path: &Path, must_exist: bool) -> Result<(), LogError> {
        let mut transaction = self.database.begin_write().map_err(database("begin"))?;
        transaction.set_two_phase_commit(true);
        {
            transaction
                .open_table(LOG)
                .map_err(database("open the log table"))?;
            let mut meta = transaction
                .open_table(META)
                .map_err(database("open the meta table"))?;
            let birth = meta
                .get(BIRTH)
                .map_err(database("read the birth record"))?
                .map(|v| v.value().to_vec());
            match birth {
                Some(bytes) => {
                    self.sealer.unseal(BIRTH, 0, &bytes)?;
                }
                None if must_exist => {
                    return Err(LogError::Missing {
                        path: path.to_path_buf(),
                    });
                }
                None => {
                    let sealed = self.sealer.seal(BIRTH, 0, 0, &[])?;
                    meta.insert(BIRTH, sealed.as_slice())
                        .map_err(database("write the birth record"))?;
                }
            }
        }
        transaction.commit().map_err(database("commit the tables"))
    }

    /// Opens every record and looks for holes.
    fn check(&self) -> Result<(), LogError> {
        self.meta::<VoteRecord>(VOTE)?;
        let purged = self.meta::<LogIdRecord>(PURGED)?;
        let mut expected = purged.map(|id| id.index + 1);
        let transaction = self.database.begin_read().map_err(database("begin"))?;
        let log = transaction
            .open_table(LOG)
            .map_err(database("open the log table"))?;
        for row in log.range::<u64>(..).map_err(database("scan"))? {
            let (key, value) = row.map_err(database("scan"))?;
            let index = key.value();
            if expected.is_some_and(|expected| expected != index) {
                return Err(LogError::Hole { index });
            }
            let entry = self.entry(index, value.value())?;
            lock(&self.sizes).note(index, entry_bytes(&entry));
            expected = Some(index + 1);
        }
        Ok(())
    }

    fn entry(&self, index: u64, sealed: &[u8]) -> Result<LogEntry, LogError> {
        let (_, plain) = self.sealer.unseal(LOG_NAME, index, sealed)?;
        let record = EntryRecord::decode(plain.as_slice()).map_err(|source| LogError::Decode {
            table: LOG_NAME,
            index,
            source,
        })?;
        Ok(record.into())
    }

    fn meta<M: Message + Default>(&self, name: &'static str) -> Result<Option<M>, LogError> {
        let transaction = self.database.begin_read().map_err(database("begin"))?;
        let table = transaction
            .open_table(META)
            .map_err(database("open the meta table"))?;
        let Some(value) = table.get(name).map_err(database("read a meta record"))? else {
            return Ok(None);
        };
        let (_, plain) = self.sealer.unseal(name, 0, value.value())?;
        M::decode(plain.as_slice())
            .map(Some)
            .map_err(|source| LogError::Decode {
                table: name,
                index: 0,
                source,
            })
    }

    fn purged(&self) -> Result<Option<LogId>, LogError> {
        Ok(self.meta::<LogIdRecord>(PURGED)?.map(LogId::from))
    }

    /// The last entry on disk, or the last that was purged.
    fn last(&self) -> Result<Option<LogId>, LogError> {
        Ok(self.last_stored()?.or(self.purged()?))
    }

    fn last_stored(&self) -> Result<Option<LogId>, LogError> {
        let transaction = self.database.begin_read().map_err(database("begin"))?;
        let log = transaction
            .open_table(LOG)
            .map_err(database("open the log table"))?;
        let last = log.last().map_err(database("read the last entry"))?;
        last.map(|(key, value)| Ok(self.entry(key.value(), value.value())?.log_id))
            .transpose()
    }

    /// Stops before the first entry that does not fit into `limit` bytes, without opening that entry. Blocking.
    fn stored(&self, bounds: Bounds, limit: u64) -> Result<Vec<LogEntry>, LogError> {
        let transaction = self.database.begin_read().map_err(database("begin"))?;
        let log = transaction
            .open_table(LOG)
            .map_err(database("open the log table"))?;
        let rows = log.range::<u64>(bounds).map_err(database("read entries"))?;
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for row in rows {
            let (key, value) = row.map_err(database("read entries"))?;
            bytes += value.value().len() as u64;
            if bytes > limit && !entries.is_empty() {
                break;
            }
            entries.push(self.entry(key.value(), value.value())?);
        }
        Ok(entries)
    }
}

fn reading(error: LogError) -> StorageError {
    StorageIoError::read_logs(&error).into()
}

fn writing(error: LogError) -> StorageError {
    StorageIoError::write_logs(&error).into()
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<LogEntry>, StorageError> {
        let bounds = (range.start_bound().cloned(), range.end_bound().cloned());
        self.entries(bounds, u64::MAX).await.map_err(reading)
    }

    /// Reads what one append to another member carries.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<LogEntry>, StorageError> {
        let bounds = (Bound::Included(start), Bound::Excluded(end));
        let mut entries = self.entries(bounds, APPEND).await.map_err(reading)?;
        // The log may have been purged meanwhile. Later entries must not be sent in place of the first ones.
        if entries.first().is_some_and(|first| first.log_id.index != start) {
            entries.clear();
        }
        Ok(entries)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, StorageError> {
        self.state().map_err(reading)
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        let vote = *vote;
        self.submit(|done| Op::Vote { vote, done })
            .await
            .map_err(|error| StorageIoError::write_vote(&error).into())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        self.vote()
            .map_err(|error| StorageIoError::read_vote(&error).into())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError> {
        *lock(&self.shared.committed) = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError> {
        Ok(*lock(&self.shared.committed))
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<TypeConfig>) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<LogEntry> = entries.into_iter().collect();
        {
            let (mut pending, mut sizes) = (write(&self.shared.pending), lock(&self.shared.sizes));
            for entry in &entries {
                sizes.note(entry.log_id.index, entry_bytes(entry));
                pending.insert(entry.log_id.index, entry.clone());
            }
        }
        if let Some(last) = entries.last() {
            *lock(&self.shared.tip) = Some(last.log_id);
        }
        self.writer
            .send(Op::Append { entries, callback })
            .map_err(writing)
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), StorageError> {
        let from = log_id.index;
        lock(&self.shared.sizes).truncate(from);
        self.submit(|done| Op::Truncate { from, done })
            .await
            .map_err(writing)
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), StorageError> {
        {
            let mut tip = lock(&self.shared.tip);
            *tip = (*tip).max(Some(log_id));
        }
        lock(&self.shared.sizes).purge(log_id.index);
        self.submit(|done| Op::Purge { upto: log_id, done })
            .await
            .map_err(writing)
    }
}

#[cfg(test)]
mod tests;
