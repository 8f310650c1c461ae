//! The record of a task, its lifecycle states, and the status that its node reports.

use prost::{Enumeration, Message};

use super::{Meta, NetworkAttachment};
use crate::container_spec::Driver;
use crate::copy_on_write::Shared;
use crate::id::{NodeId, ServiceId, TaskId};
use crate::json::StringEnum;
use crate::open_enum::{OpenEnum, OptionalEnum, enum_accessors};
use crate::spec::{Annotations, EndpointSpec, GenericResource, PortConfig, TaskSpec};
use crate::time::{Nanos, Timestamp};

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct Task {
    #[prost(message, required, tag = "1")]
    pub id: TaskId,
    #[prost(message, required, tag = "2")]
    pub meta: Meta,
    #[prost(message, required, tag = "3")]
    pub service_id: ServiceId,
    /// The name and labels of the service when the task was created (`ServiceAnnotations` in swarmkit).
    #[prost(message, required, tag = "4")]
    pub service: Shared<Annotations>,
    #[prost(uint64, tag = "5")]
    pub slot: u64,
    /// The task's node. Empty until the task is scheduled.
    #[prost(message, required, tag = "6")]
    pub node_id: NodeId,
    #[prost(message, required, tag = "7")]
    pub spec: Shared<TaskSpec>,
    #[prost(uint64, tag = "8")]
    pub spec_version: u64,
    /// The state that the task should reach. Only managers write this field.
    #[prost(message, required, tag = "9")]
    pub desired_state: OpenEnum<TaskState>,
    /// The task's observed status. Once the task is assigned, its node writes this field. The state only
    /// moves forward.
    #[prost(message, required, tag = "10")]
    pub status: TaskStatus,
    #[prost(message, repeated, tag = "11")]
    pub networks: Vec<NetworkAttachment>,
    /// The ports of the service's endpoint when the task was created.
    #[prost(message, repeated, tag = "12")]
    pub ports: Vec<PortConfig>,
    /// The Raft index at which the task was withdrawn from DNS and load balancing, because it was asked to
    /// stop (its desired state went above RUNNING). 0 until then.
    #[prost(uint64, tag = "13")]
    pub withdrawn_at: u64,
    /// The service's endpoint mode and ports when the task was created. If the service's values change, the
    /// task is dirty and must be replaced.
    #[prost(message, optional, tag = "14")]
    pub endpoint: Option<EndpointSpec>,
    /// For a delayed restart, the earliest time at which the desired state may change from READY to RUNNING.
    /// `None` if there is no delay.
    #[prost(int64, optional, tag = "15")]
    pub start_not_before: Option<Timestamp>,
    /// The [`crate::UpdateProgress::number`] of the update that watches this task for failure. 0 if no update
    /// does.
    #[prost(uint64, tag = "16")]
    pub update: u64,
    /// Whether the task's `update` is a rollback.
    #[prost(bool, tag = "46")]
    pub is_rollback: bool,
    /// When the managers learned that the task is running. An update's monitoring period starts at this time.
    #[prost(int64, optional, tag = "17")]
    pub ran_at: Option<Timestamp>,
    /// When the managers learned that the task ended or became unhealthy while it should have been running.
    #[prost(int64, optional, tag = "18")]
    pub failed_at: Option<Timestamp>,
    /// When the managers decided that the task should stop.
    #[prost(int64, optional, tag = "19")]
    pub stop_requested_at: Option<Timestamp>,
    /// For a task of a job, the number of the job's run. Such a task has the desired state COMPLETE instead
    /// of RUNNING.
    #[prost(uint64, optional, tag = "20")]
    pub job_iteration: Option<u64>,
    /// Whether the task was created for the node `node_id`. Such a task cannot run elsewhere, and has no
    /// slot.
    #[prost(bool, tag = "21")]
    pub preassigned: bool,
    /// The node's generic resources that the scheduler assigned to the task.
    #[prost(message, repeated, tag = "22")]
    pub generic: Vec<GenericResource>,
    /// The state that the task had just before the leader evicted it. The leader evicts a task that its node
    /// no longer fits. `None` if the task was not evicted, or after the node has reported that the task has
    /// ended.
    #[prost(message, optional, tag = "23")]
    pub evicted_from: OptionalEnum<TaskState>,
    /// The id of the node that stores the local volumes of the task's slot. Empty if there are no such
    /// volumes.
    #[prost(message, required, tag = "24")]
    pub volume_node: NodeId,
    /// Whether the task replaces a running task on an overloaded node (`skep.rebalance`).
    #[prost(bool, tag = "25")]
    pub is_rebalance: bool,
    /// The swarm's default log driver when the task was created. Absent if the service names a driver.
    #[prost(message, optional, tag = "26")]
    pub default_log_driver: Option<Driver>,
    /// When the task's direct predecessors in its slot crashed, oldest first. The task history may be too
    /// short to show a crash loop.
    #[prost(int64, repeated, tag = "27")]
    pub earlier_crashes: Vec<Timestamp>,
    /// How long the direct predecessor had run when it ended by itself. `None` if it could not start.
    #[prost(int64, optional, tag = "28")]
    pub predecessor_uptime: Option<Nanos>,
    /// For a task of a service imported from Docker Swarm, the end of the service's start-up period. The
    /// value is copied from the service when the task is assigned to a node. `None` for all other tasks.
    #[prost(int64, optional, tag = "35")]
    pub startup_until: Option<Timestamp>,
    /// Whether the task's data has moved since the task ran. If so, the data is on `volume_node`, not on
    /// `node_id`.
    #[prost(bool, tag = "40")]
    pub is_data_moved: bool,
    /// Whether the task's volumes store their data outside the node (on NFS, for example), although they look
    /// local in the spec. The task's node reports this.
    #[prost(bool, tag = "41")]
    pub is_data_non_local: bool,
}

enum_accessors!(Task { desired_state / set_desired_state: TaskState });

/// The lifecycle state of a task. Mirrors `TaskState` in swarmkit api/types.proto. The gaps in the numbering
/// allow new states. An observed state only ever increases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Enumeration)]
#[repr(i32)]
pub enum TaskState {
    New = 0,
    Pending = 64,
    Assigned = 192,
    Accepted = 256,
    Preparing = 320,
    Ready = 384,
    Starting = 448,
    Running = 512,
    Complete = 576,
    Shutdown = 640,
    Failed = 704,
    Rejected = 768,
    Remove = 800,
    Orphaned = 832,
}

impl StringEnum for TaskState {
    const NAME: &'static str = "task state";
    const VARIANTS: &'static [(Self, &'static str)] = &[
        (Self::New, "new"),
        (Self::Pending, "pending"),
        (Self::Assigned, "assigned"),
        (Self::Accepted, "accepted"),
        (Self::Preparing, "preparing"),
        (Self::Ready, "ready"),
        (Self::Starting, "starting"),
        (Self::Running, "running"),
        (Self::Complete, "complete"),
        (Self::Shutdown, "shutdown"),
        (Self::Failed, "failed"),
        (Self::Rejected, "rejected"),
        (Self::Remove, "remove"),
        (Self::Orphaned, "orphaned"),
    ];
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct TaskStatus {
    #[prost(message, required, tag = "1")]
    pub state: OpenEnum<TaskState>,
    #[prost(int64, tag = "2")]
    pub timestamp: Timestamp,
    #[prost(string, tag = "3")]
    pub message: String,
    #[prost(string, tag = "4")]
    pub err: String,
    #[prost(message, optional, tag = "5")]
    pub container: Option<ContainerStatus>,
    /// The host-mode ports that were actually bound.
    #[prost(message, repeated, tag = "6")]
    pub ports: Vec<PortConfig>,
    /// Whether the task still runs although its health check has failed. Such a task is being stopped, and
    /// gets no new connections.
    #[prost(bool, tag = "7")]
    pub unhealthy: bool,
    /// See [`Task::is_data_non_local`]. This field is set only in a node's report.
    #[prost(bool, tag = "8")]
    pub is_data_non_local: bool,
    /// Whether the task's DNS names resolve while it is still STARTING. True if the task has no health check.
    /// The node reports this, because only the node knows whether the image defines a check.
    #[prost(bool, tag = "9")]
    pub resolves_early: bool,
    /// The start period of the container's health check, which may come from its image. 0 unless the task is
    /// STARTING.
    #[prost(int64, tag = "15")]
    pub start_period: Nanos,
    /// The kind of `err`. Decisions depend on this field, so that a later version may reword the text.
    #[prost(message, required, tag = "16")]
    pub reason: OpenEnum<ErrorReason>,
}

enum_accessors!(TaskStatus { state / set_state: TaskState, reason / set_reason: ErrorReason });

/// The kind of a task's error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum ErrorReason {
    /// There is no error, or no decision depends on its kind.
    Other = 0,
    /// The container's process has never run.
    StartFailed = 1,
    /// The process was killed, probably at its memory limit.
    OutOfMemory = 2,
    /// The task is stopped, because its health check has failed.
    Unhealthy = 3,
    /// The task may start slowly, and has failed its health check so far.
    StillUnhealthy = 4,
    /// The process has ended while the Docker Engine did not respond.
    ProcessEnded = 5,
    /// One of the task's networks has no free address.
    NoAddress = 6,
    /// The registry has refused the pull, and the node has no copy of the image.
    NoImage = 7,
    /// No node could send an image that is in no registry.
    NoLocalImage = 8,
    /// The task's node no longer meets its constraints.
    Evicted = 9,
    /// The task waits, because a duplicate of its service has its volume.
    Duplicate = 10,
    /// The task waits, because the old task of its slot runs the same database server on its directory.
    DatabaseInSlot = 11,
    /// The task waits, because a container that is meant to run has the same database server on its directory.
    DatabaseInUse = 12,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct ContainerStatus {
    #[prost(string, tag = "1")]
    pub container_id: String,
    #[prost(int64, tag = "2")]
    pub pid: i64,
    #[prost(int64, optional, tag = "3")]
    pub exit_code: Option<i64>,
}
