//! Writes the Raft log to disk on one thread, in submission order. Limits how many writes share a commit, and
//! how many may wait for a slow disk. If a write fails, for example on a full disk, the manager stops until
//! the disk is writable again (`raft/halt.rs`).

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use openraft::storage::IOFlushed;
use prost::Message;
use redb::WriteTransaction;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::LogError;
use super::tables::{COMMITTED, LOG, LOG_NAME, META, PURGED, Shared, VOTE, database_error};
use crate::raft::record::*;
use crate::raft::types::*;

/// The max number of queued operations. A full queue blocks the Raft thread.
const QUEUE_CAPACITY: usize = 4096;
/// The max number of operations in one commit.
const MAX_BATCH_SIZE: usize = 256;
/// The max delay before the commit index is written to disk when there are no other writes.
const IDLE_FLUSH_INTERVAL: Duration = Duration::from_secs(1);

pub(super) enum Op {
    Vote {
        vote: Vote,
        done: oneshot::Sender<()>,
    },
    Append {
        entries: Vec<LogEntry>,
        callback: IOFlushed<TypeConfig>,
    },
    Truncate {
        from: u64,
        done: oneshot::Sender<()>,
    },
    Purge {
        upto: LogId,
    },
}

/// The handle of the writer thread. On drop, the thread writes the commit index and is joined.
pub(super) struct Writer {
    queue: Option<SyncSender<Op>>,
    /// Changes after each commit, and closes when the thread ends.
    pub(super) commits: watch::Receiver<()>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Writer {
    pub(super) fn spawn(shared: Arc<Shared>) -> Writer {
        let (queue, operations) = sync_channel(QUEUE_CAPACITY);
        let (notify, commits) = watch::channel(());
        let thread = std::thread::spawn(move || run(&shared, &operations, &notify));
        Writer {
            queue: Some(queue),
            commits,
            thread: Some(thread),
        }
    }

    pub(super) fn send(&self, op: Op) -> Result<(), LogError> {
        let queue = self.queue.as_ref().ok_or(LogError::WriterGone)?;
        queue.send(op).map_err(|_| LogError::WriterGone)
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.queue = None;
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the writer of the Raft log panicked");
        }
    }
}

fn run(shared: &Shared, operations: &Receiver<Op>, commits: &watch::Sender<()>) {
    let mut written_commit = *shared.committed.lock();
    loop {
        let (mut batch, ended) = match operations.recv_timeout(IDLE_FLUSH_INTERVAL) {
            Ok(op) => (vec![op], false),
            Err(RecvTimeoutError::Timeout) => (Vec::new(), false),
            Err(RecvTimeoutError::Disconnected) => (Vec::new(), true),
        };
        // An entry may be committed before it is on this disk, but the stored commit index must not exceed
        // the stored log. So read the index before the queue, and store it only with all that was queued.
        let mut committed = *shared.committed.lock();
        batch.extend(operations.try_iter().take(MAX_BATCH_SIZE - batch.len()));
        if batch.len() == MAX_BATCH_SIZE {
            committed = written_commit;
        }
        let commit_moved = committed != written_commit;
        if !batch.is_empty() || commit_moved {
            *shared.writing_since.lock() = Some(Instant::now());
            #[cfg(test)]
            shared.delay.wait();
            let written = commit(shared, &batch, committed);
            *shared.writing_since.lock() = None;
            if let Err(error) = written {
                // The disk's contents are now unknown, and acknowledging or retrying could lose acknowledged
                // writes. The store must be reopened and checked. Waiting callers notice that this thread has
                // ended.
                shared.halt.temporarily(error.reason());
                return;
            }
            written_commit = committed;
            acknowledge(shared, batch);
            commits.send_replace(());
        }
        if ended {
            return;
        }
    }
}

/// Writes a batch in one durable transaction.
fn commit(shared: &Shared, batch: &[Op], committed: Option<LogId>) -> Result<(), LogError> {
    let transaction = shared.begin()?;
    for op in batch {
        match op {
            Op::Vote { vote, .. } => put_meta(shared, &transaction, VOTE, &VoteRecord::from(*vote))?,
            Op::Append { entries, .. } => append(shared, &transaction, entries)?,
            Op::Truncate { from, .. } => remove(&transaction, *from..=u64::MAX)?,
            Op::Purge { upto } => purge(shared, &transaction, *upto)?,
        }
    }
    if let Some(id) = committed {
        put_meta(shared, &transaction, COMMITTED, &LogIdRecord::from(id))?;
    }
    transaction.commit().map_err(database_error("commit"))
}

pub(super) fn append(
    shared: &Shared,
    transaction: &WriteTransaction,
    entries: &[LogEntry],
) -> Result<(), LogError> {
    let mut log = transaction
        .open_table(LOG)
        .map_err(database_error("open the log table"))?;
    for entry in entries {
        let index = entry.log_id.index;
        let plain = EntryRecord::from(entry).encode_to_vec();
        let sealed = shared
            .sealer
            .seal(LOG_NAME, index, entry.log_id.leader_id.term.0, &plain)?;
        log.insert(index, sealed.as_slice())
            .map_err(database_error("append"))?;
    }
    Ok(())
}

pub(super) fn purge(shared: &Shared, transaction: &WriteTransaction, upto: LogId) -> Result<(), LogError> {
    remove(transaction, 0..=upto.index)?;
    put_meta(shared, transaction, PURGED, &LogIdRecord::from(upto))
}

fn remove(transaction: &WriteTransaction, range: std::ops::RangeInclusive<u64>) -> Result<(), LogError> {
    let mut log = transaction
        .open_table(LOG)
        .map_err(database_error("open the log table"))?;
    log.retain_in(range, |_, _| false)
        .map_err(database_error("remove entries"))
}

pub(super) fn put_meta(
    shared: &Shared,
    transaction: &WriteTransaction,
    name: &'static str,
    record: &impl Message,
) -> Result<(), LogError> {
    let sealed = shared.sealer.seal(name, 0, 0, &record.encode_to_vec())?;
    let mut meta = transaction
        .open_table(META)
        .map_err(database_error("open the meta table"))?;
    meta.insert(name, sealed.as_slice())
        .map_err(database_error("write a meta record"))?;
    Ok(())
}

fn acknowledge(shared: &Shared, batch: Vec<Op>) {
    for op in batch {
        match op {
            Op::Append { entries, callback } => {
                {
                    let mut pending = shared.pending.write();
                    for entry in &entries {
                        pending.remove(&entry.log_id.index);
                    }
                }
                callback.io_completed(Ok(()));
            }
            Op::Purge { .. } => {}
            Op::Vote { done, .. } | Op::Truncate { done, .. } => {
                // The send fails only if the Raft core was stopped.
                if done.send(()).is_err() {
                    tracing::debug!("no caller waits for a write of the Raft log");
                }
            }
        }
    }
}
