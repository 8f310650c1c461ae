//! The options of updates and rollbacks (`--update-parallelism`, `--update-failure-action`, `--update-order`) and of health
//! checks. Also what is stored while an update goes on. How it proceeds: `core/plan/update.rs`.

use prost::{Enumeration, Message};
use serde::{Deserialize, Serialize};

use super::json::{Word, Words, is_empty};
use super::spec::Nanos;

/// Of a spec's `UpdateConfig` or `RollbackConfig` (moby api/types/swarm/service.go). A spec without one means [`UpdateConfig::standard`].
#[derive(Clone, Copy, PartialEq, Message, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct UpdateConfig {
    /// Slots under replacement at once; 0 = all.
    #[prost(uint64, tag = "1")]
    pub parallelism: u64,
    /// How long to wait after a slot's new task runs, before the next slot is updated.
    #[prost(int64, tag = "2")]
    #[serde(skip_serializing_if = "is_empty")]
    pub delay: Nanos,
    #[prost(enumeration = "FailureAction", tag = "3")]
    #[serde(with = "Words::<FailureAction>")]
    pub failure_action: i32,
    /// If a new task ends within this time after it began to run, it counts as failed; 0 = 5 s.
    #[prost(int64, tag = "4")]
    #[serde(skip_serializing_if = "is_empty")]
    pub monitor: Nanos,
    /// Failed tasks divided by slots to replace. Above it, the failure action is taken.
    #[prost(float, tag = "5")]
    pub max_failure_ratio: f32,
    #[prost(enumeration = "UpdateOrder", tag = "6")]
    #[serde(with = "Words::<UpdateOrder>")]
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

impl Word for FailureAction {
    const NAME: &'static str = "update failure action";
    const WORDS: &'static [(Self, &'static str)] = &[
        (Self::Pause, "pause"),
        (Self::Continue, "continue"),
        (Self::Rollback, "rollback"),
    ];
    const IN_ANY_CASE: bool = false;

    fn refusal(text: &str) -> String {
        format!("unrecognized {} {text}", Self::NAME)
    }
}

impl Word for UpdateOrder {
    const NAME: &'static str = "update order";
    const WORDS: &'static [(Self, &'static str)] =
        &[(Self::StopFirst, "stop-first"), (Self::StartFirst, "start-first")];
    const IN_ANY_CASE: bool = false;

    fn refusal(text: &str) -> String {
        format!("unrecognized {} {text}", Self::NAME)
    }
}

impl UpdateConfig {
    /// What a spec without one means (swarmkit api/defaults/service.go).
    pub fn standard() -> UpdateConfig {
        UpdateConfig {
            parallelism: 1,
            ..UpdateConfig::default()
        }
    }
}

/// Of the update or rollback that a service's `UpdateStatus` tells of: what the planner has to know whoever leads.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct UpdateProgress {
    /// Raft index at which it began: the tasks it makes carry it.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// Slots that were to be replaced when it began.
    #[prost(uint64, tag = "2")]
    pub slots: u64,
}

/// moby api/types/container HealthConfig. Zero and empty mean what the image says, else the Engine's defaults.
#[derive(Clone, PartialEq, Message, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct HealthConfig {
    /// `NONE`, or `CMD` with arguments, or `CMD-SHELL` with a line.
    #[prost(string, repeated, tag = "1")]
    #[serde(skip_serializing_if = "is_empty")]
    pub test: Vec<String>,
    #[prost(int64, tag = "2")]
    #[serde(skip_serializing_if = "is_empty")]
    pub interval: Nanos,
    #[prost(int64, tag = "3")]
    #[serde(skip_serializing_if = "is_empty")]
    pub timeout: Nanos,
    #[prost(int64, tag = "4")]
    #[serde(skip_serializing_if = "is_empty")]
    pub retries: i64,
    #[prost(int64, tag = "5")]
    #[serde(skip_serializing_if = "is_empty")]
    pub start_period: Nanos,
    #[prost(int64, tag = "6")]
    #[serde(skip_serializing_if = "is_empty")]
    pub start_interval: Nanos,
}
