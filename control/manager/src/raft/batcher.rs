//! Combines the commands that are waiting on the leader into one log entry, so that they share one disk
//! commit. `batch.rs` defines the entry. openraft itself accepts entries faster than a disk can store them,
//! so this queue is also what limits the number of entries in memory.
//!
//! One entry is in flight at a time. If none is, a command is written at once. Only a busy leader pauses
//! between entries: each entry costs every manager two fsyncs and a copy of the changed parts of the state,
//! and the pause lets the callers of one entry share the next one.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{ClientWriteError, RaftError};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::batch::pack;
use super::state_machine::Raft;
use super::types::*;

const MAX_BATCH_COMMANDS: usize = 256;
/// The max size of one entry, unless a single command is larger.
const MAX_BATCH_BYTES: usize = 256 << 10;
/// The leader pauses after an entry with at least this many commands. The planners, the nodes' reports and
/// one user together stay below it.
const BUSY_BATCH_COMMANDS: usize = 4;
/// A pause is as long as the entry before it took, up to this limit.
const MAX_PAUSE: Duration = Duration::from_millis(25);

/// Why a command has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteError {
    /// This manager is not the leader. The command was not applied.
    NotLeader,
    /// The next leader has replaced the entry in this log. Another manager may still commit it.
    Discarded,
    /// The Raft core has stopped. The command may or may not have been applied.
    Stopped,
}

/// The operations that the batcher needs from the Raft core.
#[async_trait::async_trait]
pub trait Core: Send + Sync + 'static {
    /// Commits and applies one entry.
    async fn commit(&self, proposal: Proposal) -> Result<ApplyResponse, WriteError>;
    fn term(&self) -> u64;
    /// Waits until this manager is no longer the leader of `term`.
    async fn wait_for_step_down(&self, term: u64);
}

#[async_trait::async_trait]
impl Core for Raft {
    async fn commit(&self, proposal: Proposal) -> Result<ApplyResponse, WriteError> {
        match self.client_write(proposal).await {
            Ok(response) => Ok(response.data),
            Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_))) => Err(WriteError::Discarded),
            Err(RaftError::APIError(_)) => Err(WriteError::NotLeader),
            Err(RaftError::Fatal(_)) => Err(WriteError::Stopped),
        }
    }

    fn term(&self) -> u64 {
        self.metrics().borrow_watched().current_term.0
    }

    async fn wait_for_step_down(&self, term: u64) {
        let mut metrics = self.metrics();
        let ended =
            metrics.wait_until(|metrics| metrics.current_term.0 != term || !metrics.state.is_leader());
        // A closed channel means that the core has stopped, which also ends the leadership.
        drop(ended.await);
    }
}

/// The encoded result of `apply` for one command.
type Outcome = Result<Vec<u8>, WriteError>;

struct Waiter {
    command: Vec<u8>,
    reply: oneshot::Sender<Outcome>,
}

#[derive(Default)]
struct Queue {
    /// The commands that wait to be written. Cancelled commands are removed before a new one is added, so
    /// that they cannot pile up.
    waiting: VecDeque<Waiter>,
    /// Whether a task is writing the commands of this queue.
    is_served: bool,
}

impl Queue {
    /// The number of waiting commands that the next entry can hold.
    fn batch_size(&self) -> usize {
        let mut bytes = 0;
        let fitting = self.waiting.iter().take(MAX_BATCH_COMMANDS).take_while(|waiter| {
            bytes += waiter.command.len();
            bytes <= MAX_BATCH_BYTES
        });
        fitting.count().max(1).min(self.waiting.len())
    }

    /// Whether more commands wait than the next entry can hold.
    fn exceeds_batch(&self) -> bool {
        self.waiting.len() > self.batch_size()
    }
}

pub struct Batcher<C> {
    core: C,
    queue: Mutex<Queue>,
}

impl<C: Core> Batcher<C> {
    pub fn new(core: C) -> Arc<Batcher<C>> {
        Arc::new(Batcher {
            core,
            queue: Mutex::default(),
        })
    }

    /// Commits an encoded command, in one entry with the other waiting commands. If this future is dropped
    /// while the command is still queued, the command is not written.
    pub async fn write(self: &Arc<Self>, command: Vec<u8>) -> Outcome {
        let (reply, receiver) = oneshot::channel();
        let is_served = {
            let mut queue = self.queue.lock();
            if queue.waiting.len() == queue.waiting.capacity() {
                queue.waiting.retain(|waiter| !waiter.reply.is_closed());
            }
            queue.waiting.push_back(Waiter { command, reply });
            std::mem::replace(&mut queue.is_served, true)
        };
        if !is_served {
            tokio::spawn(self.clone().serve());
        }
        receiver.await.unwrap_or(Err(WriteError::Stopped))
    }

    async fn serve(self: Arc<Self>) {
        while let Some(batch) = self.next_batch() {
            let term = self.core.term();
            let is_busy = batch.len() >= BUSY_BATCH_COMMANDS;
            let started_at = Instant::now();
            let written = tokio::spawn(self.clone().commit(batch));
            // openraft may never return a result for an entry that was proposed before leadership was lost.
            // So stop waiting when this leader steps down. Otherwise that entry would block all later
            // commands.
            tokio::select! {
                _ = written => {}
                () = self.core.wait_for_step_down(term) => {}
            }
            if is_busy && !self.queue.lock().exceeds_batch() {
                sleep(started_at.elapsed().min(MAX_PAUSE)).await;
            }
        }
    }

    /// Takes the next batch from the queue. If the queue is empty, returns `None` and clears `is_served`.
    fn next_batch(&self) -> Option<Vec<Waiter>> {
        let mut queue = self.queue.lock();
        queue.waiting.retain(|waiter| !waiter.reply.is_closed());
        let count = queue.batch_size();
        queue.is_served = count > 0;
        (count > 0).then(|| queue.waiting.drain(..count).collect())
    }

    async fn commit(self: Arc<Self>, batch: Vec<Waiter>) {
        let pairs = batch.into_iter().map(|waiter| (waiter.command, waiter.reply));
        let (commands, senders): (Vec<_>, Vec<_>) = pairs.unzip();
        let outcomes: Vec<Outcome> = match self.core.commit(pack(commands)).await {
            Ok(results) => results.0.into_iter().map(Ok).collect(),
            Err(reason) => vec![Err(reason); senders.len()],
        };
        for (sender, outcome) in senders.into_iter().zip(outcomes) {
            if sender.send(outcome).is_err() {
                tracing::debug!("no caller waits for the result of a command");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use prost::Message;
    use skep_model::{Change, Command, CreateNetwork};
    use tokio::sync::watch;
    use tokio::task::JoinHandle;

    use super::*;
    use crate::raft::batch::unpack;

    const COMMIT: Duration = Duration::from_millis(10);
    /// The core never responds to an entry with this command.
    const HANGS: i64 = 98;
    /// The core is not the leader when it gets an entry with this command.
    const TOO_LATE: i64 = 99;

    /// Responds to each command with its number, which is in the field `now`.
    #[derive(Default)]
    struct Scripted {
        entries: Mutex<Vec<Vec<i64>>>,
        term: watch::Sender<u64>,
    }

    #[async_trait::async_trait]
    impl Core for Scripted {
        async fn commit(&self, proposal: Proposal) -> Result<ApplyResponse, WriteError> {
            let numbers: Vec<i64> = unpack(&proposal)
                .unwrap()
                .iter()
                .map(|command| command.now)
                .collect();
            self.entries.lock().push(numbers.clone());
            if numbers.contains(&HANGS) {
                std::future::pending::<()>().await;
            }
            sleep(COMMIT).await;
            if numbers.contains(&TOO_LATE) {
                return Err(WriteError::NotLeader);
            }
            Ok(ApplyResponse(
                numbers.iter().map(|number| vec![*number as u8]).collect(),
            ))
        }

        fn term(&self) -> u64 {
            *self.term.borrow()
        }

        async fn wait_for_step_down(&self, term: u64) {
            self.term.subscribe().wait_for(|now| *now != term).await.unwrap();
        }
    }

    fn encode(number: i64, bytes: usize) -> Vec<u8> {
        let command = Command {
            now: number,
            change: Some(Change::CreateNetwork(CreateNetwork {
                id: "n".repeat(bytes).into(),
                ..Default::default()
            })),
            request_id: None,
        };
        command.encode_to_vec()
    }

    /// Returns once the command is queued or in flight.
    async fn write(batcher: &Arc<Batcher<Scripted>>, number: i64, bytes: usize) -> JoinHandle<Outcome> {
        let batcher = batcher.clone();
        let writing = tokio::spawn(async move { batcher.write(encode(number, bytes)).await });
        sleep(Duration::from_millis(1)).await;
        writing
    }

    #[tokio::test(start_paused = true)]
    async fn queued_commands_share_entry_up_to_limit() {
        let batcher = Batcher::new(Scripted::default());
        let mut writes = Vec::new();
        for (number, bytes) in [(1, 0), (2, 0), (3, 0), (4, 2 * MAX_BATCH_BYTES), (5, 0)] {
            writes.push((number, write(&batcher, number, bytes).await));
        }
        for (number, writing) in writes {
            assert_eq!(writing.await.unwrap(), Ok(vec![number as u8]));
        }
        assert_eq!(write(&batcher, 6, 0).await.await.unwrap(), Ok(vec![6]));
        let expected = [vec![1], vec![2, 3], vec![4], vec![5], vec![6]];
        assert_eq!(*batcher.core.entries.lock(), expected);
    }

    /// Lets each caller write `rounds` commands in turn, with a short delay before each. Returns the number of
    /// commands in each entry.
    async fn entry_sizes(callers: u64, rounds: usize) -> Vec<usize> {
        let batcher = &Batcher::new(Scripted::default());
        let call = async |caller| {
            for _ in 0..rounds {
                sleep(Duration::from_millis(1 + caller % 2)).await;
                batcher.write(encode(1, 0)).await.unwrap();
            }
        };
        join_all((0..callers).map(call)).await;
        batcher.core.entries.lock().iter().map(Vec::len).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_busy_leader_waits_for_its_callers_to_return() {
        assert_eq!(entry_sizes(8, 3).await, [4, 8, 8, 4]);
        assert_eq!(entry_sizes(2, 3).await, [1; 6]);
    }

    #[tokio::test(start_paused = true)]
    async fn full_entry_is_not_delayed() {
        let batcher = Batcher::new(Scripted::default());
        let writes = (0..=2 * MAX_BATCH_COMMANDS).map(|_| batcher.write(encode(1, 0)));
        tokio::select! {
            _ = join_all(writes) => panic!("three entries take longer"),
            () = sleep(COMMIT + COMMIT / 2) => assert_eq!(batcher.core.entries.lock().len(), 2),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_caller_drops_only_its_command() {
        let batcher = Batcher::new(Scripted::default());
        let in_flight = write(&batcher, 1, 0).await;
        let kept = write(&batcher, 2, 0).await;
        let waiting = write(&batcher, 3, 0).await;
        in_flight.abort();
        waiting.abort();
        assert_eq!(kept.await.unwrap(), Ok(vec![2]));
        assert_eq!(*batcher.core.entries.lock(), [[1], [2]]);
    }

    #[tokio::test(start_paused = true)]
    async fn stuck_entry_blocks_queue_only_until_step_down() {
        let batcher = Batcher::new(Scripted::default());
        let hanging = write(&batcher, HANGS, 0).await;
        let later = [write(&batcher, 2, 0).await, write(&batcher, TOO_LATE, 0).await];
        sleep(Duration::from_secs(60)).await;
        assert_eq!(batcher.core.entries.lock().len(), 1);
        batcher.core.term.send_replace(2);
        for writing in later {
            assert_eq!(writing.await.unwrap(), Err(WriteError::NotLeader));
        }
        assert!(!hanging.is_finished(), "its outcome is still unknown");
    }
}
