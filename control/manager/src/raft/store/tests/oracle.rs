//! Knows what a manager's store may hold after a crash: everything that was acknowledged, and maybe the
//! change that was in progress.

use std::collections::BTreeMap;
use std::sync::Arc;

use openraft::EntryPayload;
use prost::Message;
use skep_model::{Change, Command, CreateNetwork, RequestId};
use skep_orchestrator::state::ClusterState;
use skep_sim::{Crash, Image, SeededRng, SimDisk};

use crate::raft::types::*;

/// The content of a store.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Content {
    /// A start has succeeded, so the files must exist.
    pub is_made: bool,
    /// Term and candidate.
    pub vote: Option<(u64, u64)>,
    pub purged: Option<LogId>,
    pub entries: Vec<LogId>,
    /// The last entry of the snapshot.
    pub snapshot: Option<LogId>,
    /// The entry in `high-water-mark.json`. The file may name a later entry.
    pub reached: Option<LogId>,
}

impl Content {
    pub fn last(&self) -> Option<LogId> {
        self.entries.last().copied().or(self.purged)
    }

    pub fn purge(&mut self, upto: LogId) {
        self.entries.retain(|id| id.index > upto.index);
        self.purged = Some(upto);
    }

    /// Each part of this content must be as in one of the `allowed` contents, and the parts must fit
    /// together.
    pub fn check(&self, allowed: &[Content]) -> Result<(), String> {
        let index = |id: Option<LogId>| id.map(|id| id.index);
        let any = |is_like: &dyn Fn(&Content) -> bool| allowed.iter().any(is_like);
        let rules = [
            (any(&|other| other.vote == self.vote), "the vote is forgotten"),
            (
                any(&|other| other.purged == self.purged && other.entries == self.entries),
                "the log has lost or gained entries",
            ),
            (
                any(&|other| other.snapshot == self.snapshot),
                "the snapshot is the wrong one",
            ),
            (
                any(&|other| other.reached <= self.reached),
                "high-water-mark.json has gone back",
            ),
            (
                index(self.last()) >= index(self.snapshot),
                "the log ends before the snapshot",
            ),
            (
                self.reached <= self.last(),
                "the manager believes that its disk was rolled back",
            ),
        ];
        match rules.iter().find(|(holds, _)| !holds) {
            Some((_, broken)) => Err(format!("{broken}\nfound: {self:?}\nallowed: {allowed:?}")),
            None => Ok(()),
        }
    }
}

/// A disk from one start of its manager on, and the contents that the manager has guaranteed at each step.
pub struct StoreRun {
    pub disk: Arc<SimDisk>,
    /// The contents that are allowed from a number of steps on.
    promises: Vec<(usize, Vec<Content>)>,
}

impl StoreRun {
    pub fn new(image: Image, allowed: Vec<Content>) -> StoreRun {
        StoreRun {
            disk: SimDisk::new(image),
            promises: vec![(0, allowed)],
        }
    }

    /// From now on, a crash must leave one of these contents.
    pub fn promise(&mut self, allowed: Vec<Content>) {
        self.promises.push((self.disk.steps(), allowed));
    }

    pub fn allowed_after(&self, steps: usize) -> &[Content] {
        let promise = self.promises.iter().rfind(|(from, _)| *from <= steps);
        &promise.unwrap().1
    }

    /// Returns the next run, after a crash at that step.
    pub fn crash(&self, steps: usize, crash: Crash, rng: &mut SeededRng) -> StoreRun {
        let image = self.disk.image_after(steps).after(crash, rng);
        StoreRun::new(image, self.allowed_after(steps).to_vec())
    }
}

/// All entries that any leader has made, each with the state after it.
#[derive(Default)]
pub struct Leaders {
    pub term: u64,
    made: BTreeMap<LogId, (LogEntry, ClusterState)>,
}

impl Leaders {
    /// Creates the entry after `previous`. Its command has about `size` bytes, and stores its response in the
    /// state.
    pub fn make(&mut self, previous: Option<LogId>, leader: LeaderId, size: usize) -> LogEntry {
        let log_id = LogId::new(leader, previous.map_or(0, |id| id.index + 1));
        let command = Command {
            change: Some(Change::CreateNetwork(CreateNetwork {
                id: "n".repeat(size).into(),
                ..Default::default()
            })),
            request_id: Some(RequestId {
                proposer: 1,
                number: log_id.index,
                first_pending: log_id.index.saturating_sub(3),
            }),
            ..Default::default()
        };
        let mut state = self.state_after(previous);
        state.apply(log_id.index, &command);
        let entry = LogEntry {
            log_id,
            payload: EntryPayload::Normal(Proposal(command.encode_to_vec())),
        };
        self.made.insert(log_id, (entry.clone(), state));
        entry
    }

    pub fn entry(&self, id: LogId) -> &LogEntry {
        &self.made[&id].0
    }

    pub fn state_after(&self, id: Option<LogId>) -> ClusterState {
        id.map(|id| self.made[&id].1.clone()).unwrap_or_default()
    }
}
