//! The options of updates and rollbacks, such as `--update-parallelism`, and the stored state of a running
//! update. `control/orchestrator/src/plan/update.rs` carries out updates.

use prost::{Enumeration, Message};
use serde::{Deserialize, Serialize};

use crate::json::{AsString, StringEnum, is_empty};
use crate::time::Nanos;

/// A spec's `UpdateConfig` or `RollbackConfig` (moby api/types/swarm/service.go). The default is
/// [`UpdateConfig::swarm_default`].
#[derive(Clone, Copy, PartialEq, Message, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct UpdateConfig {
    /// How many slots are replaced at a time. 0 replaces all at once.
    #[prost(uint64, tag = "1")]
    pub parallelism: u64,
    /// How long to wait after a slot's new task runs, before the next slot is updated.
    #[prost(int64, tag = "2")]
    #[serde(skip_serializing_if = "is_empty")]
    pub delay: Nanos,
    #[prost(enumeration = "FailureAction", tag = "3")]
    #[serde(with = "AsString::<FailureAction>")]
    pub failure_action: i32,
    /// How long a new task is monitored after it starts running. A task that ends within this time counts as
    /// failed. 0 means 5 s.
    #[prost(int64, tag = "4")]
    #[serde(skip_serializing_if = "is_empty")]
    pub monitor: Nanos,
    /// The tolerated ratio of failed tasks to replaced slots. A higher ratio triggers the failure action.
    #[prost(float, tag = "5")]
    pub max_failure_ratio: f32,
    #[prost(enumeration = "UpdateOrder", tag = "6")]
    #[serde(with = "AsString::<UpdateOrder>")]
    pub order: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum FailureAction {
    Pause = 0,
    Continue = 1,
    Rollback = 2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum UpdateOrder {
    StopFirst = 0,
    StartFirst = 1,
}

impl StringEnum for FailureAction {
    const NAME: &'static str = "update failure action";
    const VARIANTS: &'static [(Self, &'static str)] = &[
        (Self::Pause, "pause"),
        (Self::Continue, "continue"),
        (Self::Rollback, "rollback"),
    ];
    const IGNORE_CASE: bool = false;

    fn error_message(text: &str) -> String {
        format!("unrecognized {} {text}", Self::NAME)
    }
}

impl StringEnum for UpdateOrder {
    const NAME: &'static str = "update order";
    const VARIANTS: &'static [(Self, &'static str)] =
        &[(Self::StopFirst, "stop-first"), (Self::StartFirst, "start-first")];
    const IGNORE_CASE: bool = false;

    fn error_message(text: &str) -> String {
        format!("unrecognized {} {text}", Self::NAME)
    }
}

impl UpdateConfig {
    /// The settings for a spec that has none (swarmkit api/defaults/service.go).
    pub fn swarm_default() -> UpdateConfig {
        UpdateConfig {
            parallelism: 1,
            ..UpdateConfig::default()
        }
    }
}

/// The state that a new leader needs to continue a service's update or rollback.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct UpdateProgress {
    /// The number that identifies the update: the Raft index at which it began. The update's tasks carry this
    /// number.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// How many slots the update had to replace when it began.
    #[prost(uint64, tag = "2")]
    pub slots: u64,
}
