//! What is stored about a service with a schedule: which scheduled times were decided, and the results of its last runs. Also the
//! change that starts or ends a run. What the labels mean: `core/cron.rs`.

use prost::{Enumeration, Message};

use super::json::Word;
use super::object::Timestamp;

/// Only for services with a schedule.
#[derive(Clone, PartialEq, Message)]
pub struct CronStatus {
    /// The newest time of the schedule that was decided on: nothing is decided for it or an earlier one again. Before the first
    /// it is when the schedule came into force.
    #[prost(int64, tag = "1")]
    pub decided: Timestamp,
    /// Oldest first.
    #[prost(message, repeated, tag = "2")]
    pub runs: Vec<Run>,
}

impl CronStatus {
    /// Runs that go on.
    pub fn running(&self) -> impl DoubleEndedIterator<Item = &Run> {
        self.runs.iter().filter(|run| run.state() == RunState::Running)
    }
}

/// A run, or times at which there was none.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Run {
    /// The time of the schedule; when it was asked for, if somebody did that by hand.
    #[prost(int64, tag = "1")]
    pub tick: Timestamp,
    /// The first of several times in a row at which there was no run. `tick` is the last of them.
    #[prost(int64, tag = "2")]
    pub first_tick: Timestamp,
    #[prost(bool, tag = "3")]
    pub by_hand: bool,
    #[prost(enumeration = "RunState", tag = "4")]
    pub state: i32,
    /// 0 if it never was.
    #[prost(int64, tag = "5")]
    pub started_at: Timestamp,
    /// 0 while it goes on.
    #[prost(int64, tag = "6")]
    pub ended_at: Timestamp,
    /// The reason, if it did not complete.
    #[prost(string, tag = "7")]
    pub text: String,
    /// Its tasks have this iteration.
    #[prost(uint64, tag = "8")]
    pub iteration: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum RunState {
    Running = 0,
    Complete = 1,
    Failed = 2,
    /// The next run took its place.
    Replaced = 3,
    /// There was none, because the one before went on.
    Skipped = 4,
    /// There was none, because no manager led the swarm in time.
    Missed = 5,
}

impl Word for RunState {
    const NAME: &'static str = "run state";
    const WORDS: &'static [(Self, &'static str)] = &[
        (Self::Running, "running"),
        (Self::Complete, "complete"),
        (Self::Failed, "failed"),
        (Self::Replaced, "replaced"),
        (Self::Skipped, "skipped"),
        (Self::Missed, "missed"),
    ];
}

/// Starts a run, says that there is none at a time of the schedule, or says how a run ended.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RunService {
    #[prost(string, tag = "1")]
    pub service_id: String,
    /// RUNNING starts a run.
    #[prost(enumeration = "RunState", tag = "2")]
    pub state: i32,
    /// The time of the schedule that this decides on, later than any before. 0: somebody asks for a run by hand.
    #[prost(int64, tag = "3")]
    pub tick: Timestamp,
    /// The first of several times without a run.
    #[prost(int64, tag = "4")]
    pub first_tick: Timestamp,
    /// Of the run that ended.
    #[prost(uint64, tag = "5")]
    pub iteration: u64,
    #[prost(string, tag = "6")]
    pub text: String,
    /// What becomes of a run that goes on when another is to start.
    #[prost(enumeration = "Concurrency", tag = "7")]
    pub concurrency: i32,
    /// How many runs the history keeps.
    #[prost(uint32, tag = "8")]
    pub kept: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum Concurrency {
    /// It goes on, and no other starts.
    Forbid = 0,
    /// It goes on beside the other.
    Allow = 1,
    /// It ends.
    Replace = 2,
}

impl Word for Concurrency {
    const NAME: &'static str = "concurrency";
    const WORDS: &'static [(Self, &'static str)] = &[
        (Self::Forbid, "forbid"),
        (Self::Allow, "allow"),
        (Self::Replace, "replace"),
    ];
}
