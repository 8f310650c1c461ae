//! The state that managers store for each service that has a cron schedule. This state records the scheduled
//! times that were handled, and the results of the last runs. This file also defines the command that starts
//! or ends a run. `control/orchestrator/src/cron.rs` interprets the labels.

use prost::{Enumeration, Message};

use crate::ServiceId;
use crate::json::StringEnum;
use crate::open_enum::{OpenEnum, enum_accessors};
use crate::time::Timestamp;

/// The cron state of a service. Only services with a schedule have one.
#[derive(Clone, PartialEq, Message)]
pub struct CronStatus {
    /// The latest scheduled time that the leader has handled, by starting a run or by recording that none
    /// started. No run will start for this time or an earlier one. Initially, this is the time at which the
    /// schedule took effect.
    #[prost(int64, tag = "1")]
    pub last_handled: Timestamp,
    /// The recent runs, oldest first.
    #[prost(message, repeated, tag = "2")]
    pub runs: Vec<Run>,
}

impl CronStatus {
    /// The runs that have not ended.
    pub fn running(&self) -> impl DoubleEndedIterator<Item = &Run> {
        self.runs.iter().filter(|run| run.state() == RunState::Running)
    }
}

/// An entry in the run history: one run, or a series of scheduled times at which no run started.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct Run {
    /// The scheduled time. For a manually started run, this is the time of the request.
    #[prost(int64, tag = "1")]
    pub tick: Timestamp,
    /// One entry can stand for several scheduled times at which no run started. In that case, this is the
    /// first of those times, and `tick` is the last.
    #[prost(int64, optional, tag = "2")]
    pub first_tick: Option<Timestamp>,
    #[prost(bool, tag = "3")]
    pub is_manual: bool,
    #[prost(message, required, tag = "4")]
    pub state: OpenEnum<RunState>,
    /// When the run started, or `None` if it never started.
    #[prost(int64, optional, tag = "5")]
    pub started_at: Option<Timestamp>,
    /// When the run ended, or `None` if it has not ended.
    #[prost(int64, optional, tag = "6")]
    pub ended_at: Option<Timestamp>,
    /// Why the run did not complete.
    #[prost(string, tag = "7")]
    pub message: String,
    /// The `job_iteration` of the run's tasks.
    #[prost(uint64, tag = "8")]
    pub iteration: u64,
}

enum_accessors!(Run { state / set_state: RunState });

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum RunState {
    Running = 0,
    Complete = 1,
    Failed = 2,
    /// The next run stopped this run.
    Replaced = 3,
    /// No run started, because the previous run had not ended.
    Skipped = 4,
    /// No run started, because the swarm had no leader at the time.
    Missed = 5,
}

impl StringEnum for RunState {
    const NAME: &'static str = "run state";
    const VARIANTS: &'static [(Self, &'static str)] = &[
        (Self::Running, "running"),
        (Self::Complete, "complete"),
        (Self::Failed, "failed"),
        (Self::Replaced, "replaced"),
        (Self::Skipped, "skipped"),
        (Self::Missed, "missed"),
    ];
}

/// Starts a run, records that a scheduled time has no run, or records how a run ended.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct RunService {
    #[prost(message, required, tag = "1")]
    pub service_id: ServiceId,
    /// The run's new state. RUNNING starts a run.
    #[prost(message, required, tag = "2")]
    pub state: OpenEnum<RunState>,
    /// The scheduled time to handle, which must be later than all handled times. `None` for a manually
    /// started run.
    #[prost(int64, optional, tag = "3")]
    pub tick: Option<Timestamp>,
    /// For a series of scheduled times without a run, the first of these times.
    #[prost(int64, optional, tag = "4")]
    pub first_tick: Option<Timestamp>,
    /// The `job_iteration` that identifies the run that ended.
    #[prost(uint64, tag = "5")]
    pub iteration: u64,
    #[prost(string, tag = "6")]
    pub message: String,
    /// What happens to an unfinished run when the next run is due.
    #[prost(message, required, tag = "7")]
    pub concurrency: OpenEnum<Concurrency>,
    /// How many runs the history keeps.
    #[prost(uint32, tag = "8")]
    pub history_limit: u32,
}

enum_accessors!(RunService {
    state / set_state: RunState,
    concurrency / set_concurrency: Concurrency,
});

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum Concurrency {
    /// The old run continues, and no new run starts.
    Forbid = 0,
    /// The old and the new run execute concurrently.
    Allow = 1,
    /// The old run is stopped.
    Replace = 2,
}

impl StringEnum for Concurrency {
    const NAME: &'static str = "concurrency";
    const VARIANTS: &'static [(Self, &'static str)] = &[
        (Self::Forbid, "forbid"),
        (Self::Allow, "allow"),
        (Self::Replace, "replace"),
    ];
}
