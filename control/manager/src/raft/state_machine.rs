//! Applies committed commands to the swarm's state, and reads and writes the snapshot file. Stops the manager
//! if the swarm needs a newer version of Skep ("install a newer version on this node").
//! `snapshot_trigger.rs` decides when to take a snapshot.
//!
//! The state is in memory and is published after every batch of entries. The snapshot is one encrypted file,
//! replaced atomically.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use parking_lot::Mutex;
use prost::Message;
use skep_common::{FileContext, FileError, disk, if_found};
use skep_model::{Command, Timestamp};
use skep_orchestrator::snapshot::{SnapshotError, decode, encode};
use skep_orchestrator::state::ClusterState;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::batch::unpack;
use super::halt::{Halt, write_error_reason};
use super::log_divergence::Lineage;
use super::record::*;
use super::store_encryption::{SealError, Sealer};
use super::types::*;
use crate::ca::identity::{IdentityError, write_private};

const SNAPSHOT: &str = "snapshot";

/// The handle of the Raft core.
pub type Raft = openraft::Raft<TypeConfig, StateMachine>;

#[derive(Debug, thiserror::Error)]
pub enum MachineError {
    #[error(transparent)]
    Read(#[from] FileError),
    #[error("write the snapshot")]
    Write(#[source] IdentityError),
    #[error(transparent)]
    Seal(#[from] SealError),
    #[error("the snapshot does not decode")]
    Record(#[source] prost::DecodeError),
    #[error(transparent)]
    State(#[from] SnapshotError),
    #[error("the command at index {index} does not decode")]
    Command { index: u64, source: prost::DecodeError },
    #[error(
        "the command at index {index} is of a later version of Skep: install a newer version on this node"
    )]
    Unknown { index: u64 },
    #[error(
        "the swarm is at feature level {level}, and this version of Skep supports level {newest} at most: install a newer version on this node"
    )]
    Level { level: u32, newest: u32 },
    #[error("a task of the state machine failed")]
    Task(#[source] tokio::task::JoinError),
}

impl From<MachineError> for io::Error {
    fn from(error: MachineError) -> io::Error {
        io::Error::other(error)
    }
}

/// The snapshot's location and encryption.
#[derive(Clone)]
struct SnapshotFile {
    path: PathBuf,
    sealer: Arc<Sealer>,
    /// Halts the manager if the file cannot be written, or if no more entries can be applied.
    halt: Halt,
    /// The size of the file; 0 while there is none.
    bytes: Arc<AtomicU64>,
    /// The last entry of the snapshot that is on the disk. Locked while the file is written: openraft may
    /// install a snapshot from the leader while it builds another one.
    end: Arc<Mutex<Option<LogId>>>,
}

/// openraft's state machine. Cheap to clone.
#[derive(Clone)]
pub struct StateMachine {
    state: Arc<ClusterState>,
    applied: Lineage,
    membership: StoredMembership,
    published: watch::Sender<Arc<ClusterState>>,
    lineage: watch::Sender<Lineage>,
    /// Publishes each state for which a hash is due (`state_hash.rs`).
    due: watch::Sender<Arc<ClusterState>>,
    /// The timestamp of the last command.
    time: Timestamp,
    /// How many commands were applied since the start.
    applied_commands: Arc<AtomicU64>,
    file: SnapshotFile,
    /// The newest feature level that this manager supports.
    newest_level: u32,
    /// The runtime that applies the entries. On the Raft thread, large entries would delay heartbeats.
    runtime: Handle,
}

impl StateMachine {
    /// Starts from the snapshot, if there is one. Fails if this manager does not support the swarm's feature
    /// level. Blocking. Entries are later applied on the caller's tokio runtime.
    pub fn open(
        path: &Path,
        sealer: Arc<Sealer>,
        newest_level: u32,
        halt: Halt,
    ) -> Result<StateMachine, MachineError> {
        let file = SnapshotFile {
            path: path.to_path_buf(),
            sealer,
            halt,
            bytes: Arc::default(),
            end: Arc::default(),
        };
        let mut machine = StateMachine {
            state: Arc::default(),
            applied: Lineage::default(),
            membership: StoredMembership::default(),
            published: watch::Sender::default(),
            lineage: watch::Sender::default(),
            applied_commands: Arc::default(),
            due: watch::Sender::default(),
            time: 0,
            file,
            newest_level,
            runtime: Handle::current(),
        };
        if let Some(record) = machine.file.load()? {
            let (state, applied) = decode_snapshot(&record)?;
            *machine.file.end.lock() = applied.last();
            machine.restore(state, applied, &record.meta.into());
            machine.check_level(&machine.state)?;
        }
        Ok(machine)
    }

    /// Rejects a state of a later feature level, which this version would misinterpret.
    fn check_level(&self, state: &ClusterState) -> Result<(), MachineError> {
        match state.level() {
            level if level > self.newest_level => Err(MachineError::Level {
                level,
                newest: self.newest_level,
            }),
            _ => Ok(()),
        }
    }

    /// Halts the manager because nothing more can be applied. The Raft core stops with this error.
    fn halt(&self, error: &MachineError) {
        self.file.halt.permanently(error.to_string());
    }

    /// Watches the applied state.
    pub fn subscribe(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.published.subscribe()
    }

    /// Which leader wrote each applied entry. Updated before the state is published.
    pub fn lineage(&self) -> watch::Receiver<Lineage> {
        self.lineage.subscribe()
    }

    pub fn applied_commands(&self) -> Arc<AtomicU64> {
        self.applied_commands.clone()
    }

    /// Watches the states for which a hash is due (`state_hash.rs`).
    pub fn due(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.due.subscribe()
    }

    /// A live counter of the snapshot's size in bytes.
    pub fn snapshot_bytes(&self) -> Arc<AtomicU64> {
        self.file.bytes.clone()
    }

    /// The last entry of the snapshot on disk.
    pub fn snapshot_end(&self) -> Option<LogId> {
        *self.file.end.lock()
    }

    fn publish(&self) {
        self.lineage.send_replace(self.applied.clone());
        self.published.send_replace(self.state.clone());
    }

    fn restore(&mut self, state: ClusterState, applied: Lineage, meta: &SnapshotMeta) {
        self.state = Arc::new(state);
        self.applied = applied;
        self.membership = meta.last_membership.clone();
        self.publish();
    }

    /// Applies the entries, and then publishes the state. Returns a response for each entry.
    pub(super) fn apply_entries(
        &mut self,
        entries: Vec<LogEntry>,
    ) -> Result<Vec<ApplyResponse>, MachineError> {
        let responses: Result<Vec<_>, _> = entries.into_iter().map(|entry| self.apply_one(entry)).collect();
        let responses = responses.inspect_err(|error| self.halt(error))?;
        self.publish();
        Ok(responses)
    }

    fn apply_one(&mut self, entry: LogEntry) -> Result<ApplyResponse, MachineError> {
        let index = entry.log_id.index;
        self.applied.push(entry.log_id);
        let state = Arc::make_mut(&mut self.state);
        match entry.payload {
            EntryPayload::Blank => {
                state.index = index;
                Ok(ApplyResponse::default())
            }
            EntryPayload::Membership(membership) => {
                state.index = index;
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
                Ok(ApplyResponse::default())
            }
            EntryPayload::Normal(proposal) => {
                let commands = unpack(&proposal).map_err(|source| MachineError::Command { index, source })?;
                self.apply_commands(index, &commands)
            }
        }
    }

    fn apply_commands(&mut self, index: u64, commands: &[Command]) -> Result<ApplyResponse, MachineError> {
        let mut results = Vec::new();
        let mut is_hashed = false;
        for command in commands {
            if command.change.is_none() {
                return Err(MachineError::Unknown { index });
            }
            results.push(
                Arc::make_mut(&mut self.state)
                    .apply(index, command)
                    .encode_to_vec(),
            );
            self.check_level(&self.state)?;
            is_hashed |= is_hash_due(std::mem::replace(&mut self.time, command.now), command.now);
        }
        self.applied_commands
            .fetch_add(commands.len() as u64, Ordering::Relaxed);
        // Hash only after the entry's last command. All commands of an entry share one index, and managers
        // compare their hashes by index.
        if is_hashed {
            self.due.send_replace(self.state.clone());
        }
        Ok(ApplyResponse(results))
    }
}

/// Decodes a snapshot's state and lineage.
fn decode_snapshot(record: &SnapshotRecord) -> Result<(ClusterState, Lineage), MachineError> {
    let body = BodyRecord::decode(record.body.as_slice()).map_err(MachineError::Record)?;
    let firsts = body.firsts.into_iter().map(LogId::from).collect();
    let last = record.meta.last_log_id.map(LogId::from);
    Ok((decode(&body.state)?, Lineage::new(firsts, last)))
}

impl SnapshotFile {
    fn load(&self) -> Result<Option<SnapshotRecord>, MachineError> {
        let Some(bytes) = if_found(disk::read(&self.path)).on_file("read the snapshot", &self.path)? else {
            return Ok(None);
        };
        self.bytes.store(bytes.len() as u64, Ordering::Relaxed);
        let (_, plain) = self.sealer.unseal(SNAPSHOT, 0, &bytes)?;
        SnapshotRecord::decode(plain.as_slice())
            .map(Some)
            .map_err(MachineError::Record)
    }

    /// Stores the snapshot durably. A crash during the call leaves the old snapshot. Does nothing if the
    /// stored snapshot is newer than `record`, because the log may no longer have the entries between the two
    /// snapshots.
    fn store(&self, record: &SnapshotRecord) -> Result<(), MachineError> {
        let mut stored_end = self.end.lock();
        let end = record.meta.last_log_id.map(LogId::from);
        let is_outdated = end < *stored_end;
        if is_outdated {
            return Ok(());
        }
        let term = record.meta.last_log_id.map_or(0, |id| id.term);
        let sealed = self.sealer.seal(SNAPSHOT, 0, term, &record.encode_to_vec())?;
        let written = write_private(&self.path, &sealed);
        if let Err(IdentityError::Write { source, .. }) = &written {
            self.halt.temporarily(write_error_reason(source));
        }
        written.map_err(MachineError::Write)?;
        self.bytes.store(sealed.len() as u64, Ordering::Relaxed);
        *stored_end = end;
        Ok(())
    }
}

/// Runs `work` on a blocking thread. Use this for work whose cost grows with the state.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, MachineError> + Send + 'static,
) -> Result<T, MachineError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(MachineError::Task)?
}

fn to_snapshot(record: SnapshotRecord) -> Snapshot {
    Snapshot {
        meta: record.meta.into(),
        snapshot: record.body,
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = StateSnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied.last(), self.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let (entries, responders): (Vec<_>, Vec<_>) = entries.try_collect().await?;
        let mut next = self.clone();
        let applying = async move { next.apply_entries(entries).map(|responses| (next, responses)) };
        let applied = self.runtime.spawn(applying).await;
        let (next, responses) = applied.map_err(MachineError::Task)??;
        *self = next;
        for (responder, response) in responders.into_iter().zip(responses) {
            if let Some(responder) = responder {
                responder.send(response);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> StateSnapshotBuilder {
        StateSnapshotBuilder {
            state: self.state.clone(),
            applied: self.applied.clone(),
            membership: self.membership.clone(),
            file: self.file.clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, body: Vec<u8>) -> io::Result<()> {
        let record = SnapshotRecord {
            meta: meta.into(),
            body,
        };
        let decoded = run_blocking(move || Ok((decode_snapshot(&record)?, record))).await;
        let ((state, applied), record) = decoded?;
        if let Err(error) = self.check_level(&state) {
            self.halt(&error);
            return Err(error.into());
        }
        let file = self.file.clone();
        run_blocking(move || file.store(&record)).await?;
        self.restore(state, applied, meta);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let file = self.file.clone();
        let record = run_blocking(move || file.load()).await;
        Ok(record?.map(to_snapshot))
    }
}

/// Builds a snapshot of the state at one index while later entries are applied.
pub struct StateSnapshotBuilder {
    state: Arc<ClusterState>,
    applied: Lineage,
    membership: StoredMembership,
    file: SnapshotFile,
}

impl RaftSnapshotBuilder<TypeConfig> for StateSnapshotBuilder {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let meta = SnapshotMeta {
            last_log_id: self.applied.last(),
            last_membership: self.membership.clone(),
        };
        let firsts = self.applied.firsts().iter().copied().map(Into::into).collect();
        let state = self.state.clone();
        let file = self.file.clone();
        let stored = run_blocking(move || {
            let state = encode(&state);
            let record = SnapshotRecord {
                meta: (&meta).into(),
                body: BodyRecord { state, firsts }.encode_to_vec(),
            };
            file.store(&record).map(|()| record)
        });
        Ok(to_snapshot(stored.await?))
    }
}

/// The interval between state hashes, in nanoseconds. It is measured by the commands' timestamps, so that all
/// members hash at the same entries.
const HASH_INTERVAL: Timestamp = 60_000_000_000;

/// Whether a hash is due at a command with timestamp `now`. `last` is the previous command's timestamp.
fn is_hash_due(last: Timestamp, now: Timestamp) -> bool {
    last / HASH_INTERVAL != now / HASH_INTERVAL
}

#[cfg(test)]
mod tests {
    use skep_model::feature_level::LATEST;
    use skep_model::{Change, CreateNetwork, RequestId};

    use super::*;
    use crate::raft::batch::pack;

    #[tokio::test]
    async fn entry_is_hashed_once_and_duplicate_command_keeps_first_response() {
        let directory = tempfile::tempdir().unwrap();
        let sealer = Sealer::open(&directory.path().join("key"), "swarm", &"node".into(), None).unwrap();
        let path = directory.path().join("snapshot");
        let mut machine = StateMachine::open(&path, Arc::new(sealer), LATEST, Halt::default()).unwrap();
        let command = |number| Command {
            now: HASH_INTERVAL,
            change: Some(Change::CreateNetwork(CreateNetwork::default())),
            request_id: Some(RequestId {
                proposer: 1,
                number,
                first_pending: 1,
            }),
        };
        let entry = |index, numbers: [u64; 2]| LogEntry {
            log_id: log_id(1, 1, index),
            payload: EntryPayload::Normal(pack(numbers.map(|number| command(number).encode_to_vec()).into())),
        };
        let first = machine.apply_entries(vec![entry(1, [1, 2])]).unwrap().remove(0);
        assert_eq!(*machine.due().borrow(), machine.state);
        let second = machine.apply_entries(vec![entry(2, [3, 2])]).unwrap().remove(0);
        assert_eq!(second.0[1], first.0[1]);
        assert_ne!(second.0[0], first.0[1]);
    }
}
