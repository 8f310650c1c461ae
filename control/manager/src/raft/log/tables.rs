//! Defines the tables of the file `raft.redb`, and reads and checks its records. Contains the errors for a
//! log that is missing, has a gap or cannot be opened.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use prost::Message;
use redb::{Database, ReadOnlyTable, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};
use skep_common::FileError;

use super::sizes::Sizes;
use crate::raft::halt::{Halt, write_error_reason};
use crate::raft::record::*;
use crate::raft::store_encryption::{SealError, Sealer};
use crate::raft::types::*;

/// Advice for users when any part of the store is missing or damaged.
pub const RECOVERY_HINT: &str = "Nothing was changed. Put it back from a backup; or, if there are other managers, have one demote this node and promote it again";
pub(super) const LOG: TableDefinition<u64, &[u8]> = TableDefinition::new("log");
pub(super) const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");
pub(super) const LOG_NAME: &str = "log";
/// The keys of the records in the table `meta`. When such a record is encrypted, its key takes the place of
/// the table name in the associated data.
pub(super) const VOTE: &str = "vote";
pub(super) const PURGED: &str = "purged";
pub(super) const COMMITTED: &str = "committed";
const IDENTITY: &str = "identity";

#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error(
        "{path} is missing, empty or of another time than the rest of the Raft store. {}",
        RECOVERY_HINT
    )]
    Missing { path: PathBuf },
    #[error(transparent)]
    File(#[from] FileError),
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
    Gap { index: u64 },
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

impl From<LogError> for std::io::Error {
    fn from(error: LogError) -> std::io::Error {
        std::io::Error::other(error)
    }
}

impl LogError {
    /// Why the log cannot be written, for users.
    pub(super) fn reason(&self) -> String {
        match self {
            LogError::Database { source, .. } => match &**source {
                redb::Error::Io(error) => write_error_reason(error),
                other => format!("{self}: {other}"),
            },
            other => other.to_string(),
        }
    }
}

pub(super) fn database_error<E: Into<redb::Error>>(operation: &'static str) -> impl FnOnce(E) -> LogError {
    move |error| LogError::Database {
        operation,
        source: Box::new(error.into()),
    }
}

/// The state shared by the writer, the readers and the store.
pub(super) struct Shared {
    pub(super) database: Database,
    pub(super) sealer: Arc<Sealer>,
    /// Entries that were handed to the writer and are not on disk yet.
    pub(super) pending: RwLock<BTreeMap<u64, LogEntry>>,
    /// The commit index, which is written with the next transaction. Losing it in a crash is harmless: after
    /// the restart, committed entries are merely applied a little later.
    pub(super) committed: Mutex<Option<LogId>>,
    /// The id of the last appended entry, whether or not it is on disk. Truncating the log does not reset
    /// this id, so it may name a removed entry until the next append.
    pub(super) tip: Mutex<Option<LogId>>,
    /// The last entry that was purged, whether or not the purge is on disk.
    pub(super) purged: Mutex<Option<LogId>>,
    pub(super) sizes: Mutex<Sizes>,
    /// When the write that is in progress began.
    pub(super) writing_since: Mutex<Option<tokio::time::Instant>>,
    /// Stops the manager when a write fails.
    pub(super) halt: Halt,
    #[cfg(test)]
    pub(super) delay: Delay,
}

/// For tests: how much longer every write takes, in milliseconds.
#[cfg(test)]
#[derive(Clone, Default)]
pub(crate) struct Delay(Arc<std::sync::atomic::AtomicU64>);

#[cfg(test)]
impl Delay {
    pub(crate) fn set(&self, delay: std::time::Duration) {
        self.0
            .store(delay.as_millis() as u64, std::sync::atomic::Ordering::Release);
    }

    /// Blocks for the delay, or less if the delay is shortened in the meantime.
    pub(super) fn wait(&self) {
        let start = tokio::time::Instant::now();
        while start.elapsed().as_millis() < u128::from(self.0.load(std::sync::atomic::Ordering::Acquire)) {
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
    }
}

pub(super) type Bounds = (Bound<u64>, Bound<u64>);

impl Shared {
    /// Begins a transaction that commits with two fsyncs: the first for the new data, the second for the
    /// switch to that data.
    ///
    /// One fsync is not enough, for two reasons (`raft/store/tests.rs` shows both). After a failed fsync,
    /// Linux keeps the unwritten pages in its cache, so the restarted manager would build on a commit that is
    /// not on the disk. And redb would mistake a damaged last commit for an unfinished one, and silently drop
    /// acknowledged entries.
    pub(super) fn begin(&self) -> Result<WriteTransaction, LogError> {
        let mut transaction = self
            .database
            .begin_write()
            .map_err(database_error("begin a write"))?;
        transaction.set_two_phase_commit(true);
        Ok(transaction)
    }

    /// Updates the in-memory state for a purge of the entries up to and including `upto`.
    pub(super) fn record_purge(&self, upto: LogId) {
        *self.purged.lock() = Some(upto);
        self.sizes.lock().purge(upto.index);
        let mut tip = self.tip.lock();
        // Keep the last entry's id only if its index is beyond `upto`. Comparing log ids would be wrong,
        // because they are ordered by term first: a purged entry from a former leader may have a higher term
        // than `upto`.
        *tip = tip.filter(|tip| tip.index > upto.index).max(Some(upto));
    }

    /// Creates the tables of a new log. In an existing log, the `IDENTITY` record proves that the file
    /// belongs to this node.
    pub(super) fn prepare(&self, path: &Path, must_exist: bool) -> Result<(), LogError> {
        let transaction = self.begin()?;
        {
            transaction
                .open_table(LOG)
                .map_err(database_error("open the log table"))?;
            let mut meta = transaction
                .open_table(META)
                .map_err(database_error("open the meta table"))?;
            let identity = meta
                .get(IDENTITY)
                .map_err(database_error("read the birth record"))?
                .map(|v| v.value().to_vec());
            match identity {
                Some(bytes) => {
                    self.sealer.unseal(IDENTITY, 0, &bytes)?;
                }
                None if must_exist => {
                    return Err(LogError::Missing {
                        path: path.to_path_buf(),
                    });
                }
                None => {
                    let sealed = self.sealer.seal(IDENTITY, 0, 0, &[])?;
                    meta.insert(IDENTITY, sealed.as_slice())
                        .map_err(database_error("write the birth record"))?;
                }
            }
        }
        transaction.commit().map_err(database_error("commit the tables"))
    }

    /// Decrypts every record, and checks for gaps.
    pub(super) fn check(&self) -> Result<(), LogError> {
        self.meta::<VoteRecord>(VOTE)?;
        let mut expected = self.purged().map(|id| id.index + 1);
        let log = self.log()?;
        for row in log.range(..).map_err(database_error("scan"))? {
            let (key, value) = row.map_err(database_error("scan"))?;
            let index = key.value();
            if expected.is_some_and(|expected| expected != index) {
                return Err(LogError::Gap { index });
            }
            let entry = self.entry(index, value.value())?;
            self.sizes.lock().record(index, entry_bytes(&entry));
            expected = Some(index + 1);
        }
        Ok(())
    }

    fn log(&self) -> Result<ReadOnlyTable<u64, &'static [u8]>, LogError> {
        let transaction = self.database.begin_read().map_err(database_error("begin"))?;
        let log = transaction.open_table(LOG);
        log.map_err(database_error("open the log table"))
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

    pub(super) fn meta<M: Message + Default>(&self, name: &'static str) -> Result<Option<M>, LogError> {
        let transaction = self.database.begin_read().map_err(database_error("begin"))?;
        let table = transaction
            .open_table(META)
            .map_err(database_error("open the meta table"))?;
        let Some(value) = table.get(name).map_err(database_error("read a meta record"))? else {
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

    pub(super) fn purged(&self) -> Option<LogId> {
        *self.purged.lock()
    }

    pub(super) fn first_unwritten(&self) -> Option<u64> {
        self.pending.read().keys().next().copied()
    }

    /// The last entry, whether or not it is on disk. If the log is empty, the last entry that was purged.
    pub(super) fn last(&self) -> Result<Option<LogId>, LogError> {
        let pending = self.pending.read().values().next_back().map(|entry| entry.log_id);
        let last = match pending {
            Some(id) => Some(id),
            None => self.last_stored()?,
        };
        let purged = self.purged();
        Ok(last
            .filter(|id| purged.is_none_or(|purged| id.index > purged.index))
            .or(purged))
    }

    fn last_stored(&self) -> Result<Option<LogId>, LogError> {
        let log = self.log()?;
        let last = log.last().map_err(database_error("read the last entry"))?;
        last.map(|(key, value)| Ok(self.entry(key.value(), value.value())?.log_id))
            .transpose()
    }

    /// Reads entries from the disk, up to a total of `limit` bytes. The first entry that does not fit is not
    /// decrypted. Blocking.
    pub(super) fn read_stored(&self, bounds: Bounds, limit: u64) -> Result<Vec<LogEntry>, LogError> {
        let log = self.log()?;
        let rows = log.range(bounds).map_err(database_error("read entries"))?;
        let mut entries = Vec::new();
        let mut bytes = 0;
        for row in rows {
            let (key, value) = row.map_err(database_error("read entries"))?;
            bytes += value.value().len() as u64;
            if bytes > limit && !entries.is_empty() {
                break;
            }
            entries.push(self.entry(key.value(), value.value())?);
        }
        Ok(entries)
    }
}
