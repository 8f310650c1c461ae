//! The settings of `docker swarm update`, and their defaults. They cover the task history limit, snapshot
//! interval, heartbeat, certificate expiry, log driver and autolock.
//!
//! Docker's equivalent is `Spec` in moby api/types/swarm/swarm.go.

use prost::Message;
use serde::{Deserialize, Serialize};

use crate::container_spec::Driver;
use crate::json::{Labels, is_empty};
use crate::time::{Nanos, SECOND};

/// The swarm's settings. A field that is absent or 0 takes Swarm's default value
/// ([`ClusterSpec::with_defaults`]).
#[derive(Clone, PartialEq, Message, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ClusterSpec {
    #[prost(string, tag = "1")]
    #[serde(skip_serializing_if = "is_empty")]
    pub name: String,
    #[prost(btree_map = "string, string", tag = "2")]
    pub labels: Labels,
    #[prost(message, required, tag = "3")]
    pub orchestration: Orchestration,
    #[prost(message, required, tag = "4")]
    pub raft: RaftConfig,
    #[prost(message, required, tag = "5")]
    pub dispatcher: DispatcherConfig,
    #[prost(message, required, tag = "6")]
    #[serde(rename = "CAConfig")]
    pub ca: CaConfig,
    #[prost(message, required, tag = "7")]
    pub task_defaults: TaskDefaults,
    #[prost(message, required, tag = "8")]
    #[serde(rename = "EncryptionConfig")]
    pub encryption: EncryptionConfig,
}

#[derive(Clone, PartialEq, Message, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Orchestration {
    /// The number of tasks that each slot keeps, including the live one. A negative value keeps all tasks.
    #[prost(int64, optional, tag = "1")]
    #[serde(rename = "TaskHistoryRetentionLimit", skip_serializing_if = "Option::is_none")]
    pub task_history_limit: Option<i64>,
}

#[derive(Clone, PartialEq, Message, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RaftConfig {
    #[prost(uint64, tag = "1")]
    #[serde(skip_serializing_if = "is_empty")]
    pub snapshot_interval: u64,
    #[prost(uint64, optional, tag = "2")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_old_snapshots: Option<u64>,
    #[prost(uint64, tag = "3")]
    #[serde(skip_serializing_if = "is_empty")]
    pub log_entries_for_slow_followers: u64,
    /// Skep's Raft has no ticks, so `election_tick` and `heartbeat_tick` have no effect. They are stored
    /// because some tools expect to read back the values that they sent.
    #[prost(int64, tag = "4")]
    pub election_tick: i64,
    #[prost(int64, tag = "5")]
    pub heartbeat_tick: i64,
}

#[derive(Clone, PartialEq, Message, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DispatcherConfig {
    #[prost(int64, tag = "1")]
    #[serde(skip_serializing_if = "is_empty")]
    pub heartbeat_period: Nanos,
}

#[derive(Clone, PartialEq, Message, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct CaConfig {
    #[prost(int64, tag = "1")]
    #[serde(skip_serializing_if = "is_empty")]
    pub node_cert_expiry: Nanos,
    /// Changing this number triggers a rotation of the root certificate.
    #[prost(uint64, tag = "2")]
    #[serde(skip_serializing_if = "is_empty")]
    pub force_rotate: u64,
}

#[derive(Clone, PartialEq, Message, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TaskDefaults {
    #[prost(message, optional, tag = "1")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_driver: Option<Driver>,
}

#[derive(Clone, PartialEq, Message, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct EncryptionConfig {
    #[prost(bool, tag = "1")]
    pub auto_lock_managers: bool,
}

impl ClusterSpec {
    /// Returns these settings with the defaults filled in, as the API shows them (swarmkit
    /// manager/state/raft/raft.go, api/defaults).
    pub fn with_defaults(&self) -> ClusterSpec {
        let mut spec = self.clone();
        spec.orchestration.task_history_limit.get_or_insert(5);
        spec.raft.keep_old_snapshots.get_or_insert(0);
        default_if_zero(&mut spec.raft.election_tick, 10);
        default_if_zero(&mut spec.raft.heartbeat_tick, 1);
        default_if_zero(&mut spec.dispatcher.heartbeat_period, 5 * SECOND);
        default_if_zero(&mut spec.ca.node_cert_expiry, 2160 * 3600 * SECOND);
        default_if_zero(&mut spec.raft.snapshot_interval, 10_000);
        default_if_zero(&mut spec.raft.log_entries_for_slow_followers, 500);
        spec
    }
}

fn default_if_zero<T: Default + PartialEq>(value: &mut T, default: T) {
    if is_empty(&*value) {
        *value = default;
    }
}
