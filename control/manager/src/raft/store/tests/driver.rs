//! Uses a manager's real store as openraft does, and notifies the oracle when a change begins and when it is
//! acknowledged.

use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::{RaftLogReader, RaftSnapshotBuilder, StorageHelper};
use prost::Message;
use skep_common::{chain, disk};
use skep_model::feature_level::LATEST;
use skep_orchestrator::snapshot::encode;
use skep_sim::SeededRng;

use super::oracle::{Content, Leaders, StoreRun};
use crate::raft::high_water_mark::HighWaterMark;
use crate::raft::log::LogStore;
use crate::raft::record::BodyRecord;
use crate::raft::state_machine::{StateMachine, StateSnapshotBuilder};
use crate::raft::store::StoreOptions;
use crate::raft::types::*;

/// An operation that makes no sense in the current state does nothing.
#[derive(Clone, Copy, Debug)]
pub enum Op {
    Vote,
    Append,
    Truncate,
    Commit,
    /// openraft builds a snapshot in the background, so other operations may come before `FinishSnapshot`.
    BeginSnapshot,
    FinishSnapshot,
    Purge,
    /// Installs a snapshot from the leader that ends after the log.
    InstallAhead,
    /// Installs a snapshot that ends at an uncommitted entry of the log, or at another entry with the same
    /// index.
    InstallInside,
    /// Writes `high-water-mark.json`.
    Remember,
}

/// Why the work on a store ended early.
pub enum Stop {
    /// The store returned this error.
    Failed(String),
    /// The store violated a durability guarantee.
    Wrong(String),
}

impl<E: std::error::Error + 'static> From<E> for Stop {
    fn from(error: E) -> Stop {
        Stop::Failed(chain(&error))
    }
}

pub struct Driver<'a> {
    life: &'a mut StoreRun,
    leaders: &'a mut Leaders,
    log: LogStore,
    machine: StateMachine,
    past: HighWaterMark,
    content: Content,
    applied: Option<LogId>,
    building: Option<(StateSnapshotBuilder, Option<LogId>)>,
}

impl<'a> Driver<'a> {
    /// Starts as a manager does, and compares the store with the allowed contents. What a start has found
    /// must survive all later crashes.
    pub async fn start(life: &'a mut StoreRun, leaders: &'a mut Leaders) -> Result<Driver<'a>, Stop> {
        let allowed = life.allowed_after(0).to_vec();
        let dir = life.disk.root().join("raft");
        let store = StoreOptions {
            must_exist: allowed.iter().all(|content| content.is_made),
            ..StoreOptions::new(LATEST)
        };
        disk::create_dir_all(&dir)?;
        if !store.must_exist {
            // A new manager syncs the state directory when it writes `node.json`.
            disk::sync_parent_dir(&dir)?;
        }
        let (mut log, mut machine, past) = store.open(&dir, "swarm", &"node".into(), 1).await?;
        StorageHelper::new(&mut log, &mut machine)
            .with_id(1)
            .get_initial_state()
            .await?;
        let entries = log.try_get_log_entries(..).await?;
        let snapshot = machine.snapshot_end();
        let mut content = Content {
            is_made: true,
            vote: log
                .vote()?
                .map(|vote| (vote.leader_id.term.0, vote.leader_id.node_id)),
            purged: log.purged(),
            entries: entries.iter().map(|entry| entry.log_id).collect(),
            snapshot,
            reached: past.committed().entry(),
        };
        content.check(&allowed).map_err(Stop::Wrong)?;
        if entries.iter().any(|entry| entry != leaders.entry(entry.log_id)) {
            return Err(Stop::Wrong("an entry has changed".to_string()));
        }
        let (applied, _) = machine.applied_state().await?;
        if **machine.subscribe().borrow() != leaders.state_after(applied) {
            return Err(Stop::Wrong(format!(
                "the state is not the state after {applied:?}"
            )));
        }
        content.reached = allowed.iter().map(|content| content.reached).min().flatten();
        life.promise(vec![content.clone()]);
        Ok(Driver {
            life,
            leaders,
            log,
            machine,
            past,
            content,
            applied,
            building: None,
        })
    }

    /// Stops at the first error. An error of the log or the snapshot must stop the manager with a reason that
    /// names the disk.
    pub async fn run(&mut self, ops: &[Op], rng: &mut SeededRng) -> Result<(), Stop> {
        self.leaders.term += 1;
        // A leader never takes back an entry that is known to be committed.
        self.commit(self.past.committed().entry()).await?;
        for op in ops {
            let outcome = self.perform(*op, rng).await;
            if matches!(outcome, Err(Stop::Failed(_))) && !matches!(op, Op::Remember) {
                let halt = self.log.halt();
                let reason = halt.subscribe().borrow().clone();
                if !halt.is_transient() || !reason.as_ref().is_some_and(|text| text.starts_with("the disk")) {
                    return Err(Stop::Wrong(format!(
                        "{op:?} failed, and the manager says {reason:?}"
                    )));
                }
            }
            outcome?;
        }
        Ok(())
    }

    async fn perform(&mut self, op: Op, rng: &mut SeededRng) -> Result<(), Stop> {
        let applied = self.applied;
        let snapshot = self.content.snapshot;
        let mut entry = |is_wanted: &dyn Fn(Option<u64>) -> bool| {
            let ids = self.content.entries.iter().filter(|id| is_wanted(Some(id.index)));
            let ids: Vec<LogId> = ids.copied().collect();
            (!ids.is_empty()).then(|| *rng.pick(&ids))
        };
        let uncommitted = entry(&|index| index > applied.map(|id| id.index));
        let in_snapshot = entry(&|index| index <= snapshot.map(|id| id.index));
        match (op, uncommitted, in_snapshot) {
            (Op::Vote, ..) => self.vote(rng).await?,
            (Op::Append, ..) => self.append(rng).await?,
            (Op::Truncate, Some(from), _) => self.truncate(from).await?,
            (Op::Commit, upto, _) => self.commit(upto).await?,
            (Op::BeginSnapshot, ..) => {
                self.building = Some((self.machine.get_snapshot_builder().await, applied))
            }
            (Op::FinishSnapshot, ..) => self.finish_snapshot().await?,
            (Op::Purge, _, Some(upto)) => {
                let after = self.begin(|content| content.purge(upto));
                self.purge(upto).await?;
                self.acknowledge(after);
            }
            (Op::InstallAhead, ..) => {
                let next = self.content.last().map_or(0, |id| id.index + 1);
                let end = self.other_history(next + rng.below(3) as u64);
                self.install(end).await?;
            }
            (Op::InstallInside, Some(end), _) if rng.one_in(2) => self.install(end).await?,
            (Op::InstallInside, Some(replaced), _) => {
                let is_uncommitted = |id: &&LogId| Some(id.index) > applied.map(|id| id.index);
                let first = *self.content.entries.iter().find(is_uncommitted).unwrap();
                self.truncate(first).await?;
                let end = self.other_history(replaced.index);
                self.install(end).await?;
            }
            (Op::Remember, ..) => self.remember()?,
            (Op::Truncate | Op::Purge | Op::InstallInside, ..) => {}
        }
        Ok(())
    }

    /// Until the change is acknowledged, a crash may leave the old or the new content. Returns the new
    /// content.
    fn begin(&mut self, change: impl FnOnce(&mut Content)) -> Content {
        let mut after = self.content.clone();
        change(&mut after);
        self.life.promise(vec![self.content.clone(), after.clone()]);
        after
    }

    fn acknowledge(&mut self, content: Content) {
        self.life.promise(vec![content.clone()]);
        self.content = content;
    }

    async fn vote(&mut self, rng: &mut SeededRng) -> Result<(), Stop> {
        self.leaders.term += 1;
        let term = self.leaders.term;
        let candidate = 1 + rng.below(3) as u64;
        let mut vote = Vote::new(Term(term), candidate);
        vote.committed = rng.one_in(2);
        let after = self.begin(|content| content.vote = Some((term, candidate)));
        self.log.save_vote(&vote).await?;
        self.acknowledge(after);
        Ok(())
    }

    async fn append(&mut self, rng: &mut SeededRng) -> Result<(), Stop> {
        let leader = log_id(self.leaders.term, 1, 0).leader_id;
        let mut entries = Vec::new();
        let mut last = self.content.last();
        for _ in 0..=rng.below(3) {
            // Large entries span pages, and make the file grow.
            let size = if rng.one_in(24) {
                70_000
            } else {
                *rng.pick(&[20, 20, 300, 3000])
            };
            let entry = self.leaders.make(last, leader, size);
            last = Some(entry.log_id);
            entries.push(entry);
        }
        let after = self.begin(|content| content.entries.extend(entries.iter().map(|entry| entry.log_id)));
        self.log.blocking_append(entries).await?;
        self.acknowledge(after);
        Ok(())
    }

    async fn truncate(&mut self, from: LogId) -> Result<(), Stop> {
        self.leaders.term += 1;
        let after = self.begin(|content| content.entries.retain(|id| id.index < from.index));
        self.log.truncate_after(after.last()).await?;
        self.acknowledge(after);
        Ok(())
    }

    async fn commit(&mut self, upto: Option<LogId>) -> Result<(), Stop> {
        if upto <= self.applied {
            return Ok(());
        }
        let index = |id: Option<LogId>| id.map(|id| id.index);
        let is_due = |id: &&LogId| index(self.applied) < Some(id.index) && Some(id.index) <= index(upto);
        let due = self.content.entries.iter().filter(is_due);
        let entries: Vec<LogEntry> = due.map(|id| self.leaders.entry(*id).clone()).collect();
        self.log.save_committed(upto).await?;
        self.machine.apply_entries(entries)?;
        self.applied = upto;
        Ok(())
    }

    async fn finish_snapshot(&mut self) -> Result<(), Stop> {
        let Some((mut builder, end @ Some(_))) = self.building.take() else {
            return Ok(());
        };
        let after = self.begin(|content| content.snapshot = content.snapshot.max(end));
        builder.build_snapshot().await?;
        self.acknowledge(after);
        Ok(())
    }

    /// Lets another leader continue the committed entries up to `index`. Its term may be lower than that of
    /// the uncommitted entries here.
    fn other_history(&mut self, index: u64) -> LogId {
        self.leaders.term += 1;
        // The current term is a Raft id that no leader has had, and is higher than all earlier ids.
        let term = self.applied.map_or(1, |id| id.leader_id.term.0);
        let leader = log_id(term, self.leaders.term, 0).leader_id;
        let mut last = self.leaders.make(self.applied, leader, 20).log_id;
        while last.index < index {
            last = self.leaders.make(Some(last), leader, 20).log_id;
        }
        last
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), Stop> {
        self.log.purge(upto).await?;
        // The writer works in order, so the purge is on disk after this empty write.
        Ok(self.log.blocking_append(Vec::new()).await?)
    }

    async fn install(&mut self, end: LogId) -> Result<(), Stop> {
        let meta = SnapshotMeta {
            last_log_id: Some(end),
            ..Default::default()
        };
        let body = BodyRecord {
            state: encode(&self.leaders.state_after(Some(end))),
            firsts: vec![end.into()],
        };
        let after = self.begin(|content| {
            content.snapshot = Some(end);
            content.purge(end);
        });
        self.machine.install_snapshot(&meta, body.encode_to_vec()).await?;
        self.purge(end).await?;
        self.applied = Some(end);
        self.acknowledge(after);
        Ok(())
    }

    fn remember(&mut self) -> Result<(), Stop> {
        let Some((term, candidate)) = self.content.vote else {
            return Ok(());
        };
        let is_new = self.applied > self.past.committed().entry();
        let reached = if is_new {
            self.applied
        } else {
            self.content.reached
        };
        let after = self.begin(|content| content.reached = reached);
        self.past.store(self.applied, &Vote::new(Term(term), candidate))?;
        self.acknowledge(after);
        Ok(())
    }
}
