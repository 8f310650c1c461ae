//! The mode of a service: replicated, global or job. This file also sets the default task counts, and reports
//! the error "must specify only one service mode".
//!
//! In JSON, `Mode` is an object with a single field, named after the mode (moby api/types/swarm/service.go
//! ServiceMode).

use prost::{Message, Oneof};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[derive(Clone, PartialEq, Oneof)]
pub enum ServiceMode {
    #[prost(message, tag = "4")]
    Replicated(ReplicatedMode),
    #[prost(message, tag = "5")]
    Global(GlobalMode),
    #[prost(message, tag = "6")]
    ReplicatedJob(ReplicatedJob),
    #[prost(message, tag = "7")]
    GlobalJob(GlobalJob),
}

#[derive(Clone, PartialEq, Message, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ReplicatedMode {
    #[prost(uint64, optional, tag = "1")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u64>,
}

#[derive(Clone, PartialEq, Message, Deserialize, Serialize)]
pub struct GlobalMode {}

/// A job that runs one task to completion in each slot from 0 to `total_completions` - 1.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ReplicatedJob {
    /// The max number of tasks that run at the same time.
    #[prost(uint64, tag = "1")]
    pub max_concurrent: u64,
    #[prost(uint64, tag = "2")]
    pub total_completions: u64,
}

/// A job that runs one task to completion on every eligible node.
#[derive(Clone, PartialEq, Eq, Message, Deserialize, Serialize)]
pub struct GlobalJob {}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ModeInput {
    replicated: Option<ReplicatedMode>,
    global: Option<GlobalMode>,
    replicated_job: Option<ReplicatedJobInput>,
    global_job: Option<GlobalJob>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ReplicatedJobInput {
    /// The max number of tasks that run at the same time. Defaults to 1.
    max_concurrent: Option<u64>,
    /// The number of tasks that must complete. Defaults to `max_concurrent`.
    total_completions: Option<u64>,
}

#[derive(Serialize)]
enum ModeOutput<'a> {
    Replicated(&'a ReplicatedMode),
    Global(&'a GlobalMode),
    ReplicatedJob(&'a ReplicatedJob),
    GlobalJob(&'a GlobalJob),
}

#[expect(clippy::unnecessary_wraps, reason = "it is the field's value")]
pub fn default_mode() -> Option<ServiceMode> {
    Some(replicated(None))
}

fn replicated(replicas: Option<u64>) -> ServiceMode {
    ServiceMode::Replicated(ReplicatedMode {
        replicas: Some(replicas.unwrap_or(1)),
    })
}

pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<ServiceMode>, D::Error> {
    let input = ModeInput::deserialize(deserializer)?;
    let job = |job: ReplicatedJobInput| {
        let max_concurrent = job.max_concurrent.unwrap_or(1);
        ServiceMode::ReplicatedJob(ReplicatedJob {
            max_concurrent,
            total_completions: job.total_completions.unwrap_or(max_concurrent),
        })
    };
    let modes = [
        input.replicated.map(|mode| replicated(mode.replicas)),
        input.global.map(ServiceMode::Global),
        input.replicated_job.map(job),
        input.global_job.map(ServiceMode::GlobalJob),
    ];
    let mut modes = modes.into_iter().flatten();
    match (modes.next(), modes.next()) {
        (None, _) => Ok(default_mode()),
        (mode, None) => Ok(mode),
        _ => Err(D::Error::custom("must specify only one service mode")),
    }
}

pub fn serialize<S: Serializer>(mode: &Option<ServiceMode>, serializer: S) -> Result<S::Ok, S::Error> {
    let default_replicas = ReplicatedMode { replicas: Some(1) };
    let output = match mode {
        None => ModeOutput::Replicated(&default_replicas),
        Some(ServiceMode::Replicated(mode)) => ModeOutput::Replicated(mode),
        Some(ServiceMode::Global(mode)) => ModeOutput::Global(mode),
        Some(ServiceMode::ReplicatedJob(job)) => ModeOutput::ReplicatedJob(job),
        Some(ServiceMode::GlobalJob(job)) => ModeOutput::GlobalJob(job),
    };
    output.serialize(serializer)
}
