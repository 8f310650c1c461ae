//! The commands that change tasks: the steps that the leader plans, and the statuses that nodes report.

use prost::{Message, Oneof};

use crate::cron::RunService;
use crate::id::{NetworkId, NodeId, ServiceId, TaskId, VolumeId};
use crate::object::{ErrorReason, TaskState, TaskStatus, UpdateStatus};
use crate::open_enum::{OpenEnum, enum_accessors};
use crate::spec::GenericResource;
use crate::time::Timestamp;
use crate::volume_move::AdvanceMove;

/// The changes (*steps*) that the leader has planned, such as creating a task. A step whose precondition no
/// longer holds is skipped, and the leader then plans again.
#[derive(Clone, PartialEq, Message)]
pub struct PlanTasks {
    #[prost(message, repeated, tag = "1")]
    pub steps: Vec<TaskStep>,
}

#[derive(Clone, PartialEq, Message)]
pub struct TaskStep {
    #[prost(oneof = "TaskAction", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 20, 21")]
    pub action: Option<TaskAction>,
}

#[derive(Clone, PartialEq, Oneof)]
#[prost(prost_path = "crate::prost_shim")]
pub enum TaskAction {
    /// Creates a task. `apply` allocates its addresses. If a network is full, the task stays NEW and shows
    /// the reason.
    #[prost(message, tag = "1")]
    Create(CreateTask),
    #[prost(message, tag = "2")]
    Assign(AssignTask),
    #[prost(message, tag = "3")]
    SetDesiredState(SetDesiredState),
    /// The scheduler's explanation for a task that stays pending.
    #[prost(message, tag = "4")]
    Explain(ExplainTask),
    #[prost(string, tag = "5")]
    Delete(TaskId),
    #[prost(message, tag = "6")]
    UpdateStatus(SetUpdateStatus),
    /// Tries again to allocate addresses for a task that got none when it was created.
    #[prost(string, tag = "7")]
    Allocate(TaskId),
    /// Marks a task as orphaned because its node has been down too long.
    #[prost(string, tag = "8")]
    Orphan(TaskId),
    /// Rejects a task whose node no longer meets its constraints or lacks its resources.
    #[prost(string, tag = "9")]
    Evict(TaskId),
    #[prost(message, tag = "10")]
    Connect(ConnectTask),
    #[prost(message, tag = "11")]
    Run(RunService),
    #[prost(message, tag = "20")]
    Move(AdvanceMove),
    /// Recovers the volume with this id, whose data has vanished. Increases
    /// [`crate::VolumeRecord::generation`], so that older copies of the data are no longer valid.
    #[prost(string, tag = "21")]
    RecoverVolume(VolumeId),
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct CreateTask {
    #[prost(message, required, tag = "1")]
    pub id: TaskId,
    #[prost(message, required, tag = "2")]
    pub service_id: ServiceId,
    #[prost(uint64, tag = "3")]
    pub slot: u64,
    #[prost(message, required, tag = "4")]
    pub desired_state: OpenEnum<TaskState>,
    #[prost(int64, optional, tag = "5")]
    pub start_not_before: Option<Timestamp>,
    /// Whether an update created the task. The update monitors the task, and counts an early exit as a
    /// failure.
    #[prost(bool, tag = "6")]
    pub by_update: bool,
    /// Whether the slot's old task keeps running until the new task runs (start-first).
    #[prost(bool, tag = "7")]
    pub start_first: bool,
    /// The task's node, for a service that has one task on each node. Such a task has no slot.
    #[prost(message, required, tag = "8")]
    pub node_id: NodeId,
    /// Whether the task replaces a running task on an overloaded node (`skep.rebalance`).
    #[prost(bool, tag = "9")]
    pub is_rebalance: bool,
    /// The job run that the task belongs to, for a service that allows concurrent runs. If absent, the task
    /// belongs to the newest run.
    #[prost(uint64, optional, tag = "10")]
    pub job_iteration: Option<u64>,
}

enum_accessors!(CreateTask { desired_state / set_desired_state: TaskState });

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct AssignTask {
    #[prost(message, required, tag = "1")]
    pub id: TaskId,
    #[prost(message, required, tag = "2")]
    pub node_id: NodeId,
    /// The node's generic resources that are assigned to the task.
    #[prost(message, repeated, tag = "3")]
    pub generic: Vec<GenericResource>,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct SetDesiredState {
    #[prost(message, required, tag = "1")]
    pub id: TaskId,
    #[prost(message, required, tag = "2")]
    pub desired_state: OpenEnum<TaskState>,
}

enum_accessors!(SetDesiredState { desired_state / set_desired_state: TaskState });

/// Connects a running gateway task to some networks, and disconnects it from others.
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct ConnectTask {
    #[prost(message, required, tag = "1")]
    pub id: TaskId,
    #[prost(message, repeated, tag = "2")]
    pub joined: Vec<NetworkId>,
    #[prost(message, repeated, tag = "3")]
    pub left: Vec<NetworkId>,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct ExplainTask {
    #[prost(message, required, tag = "1")]
    pub id: TaskId,
    #[prost(string, tag = "2")]
    pub err: String,
    #[prost(message, required, tag = "3")]
    pub reason: OpenEnum<ErrorReason>,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct SetUpdateStatus {
    #[prost(message, required, tag = "1")]
    pub service_id: ServiceId,
    #[prost(message, optional, tag = "2")]
    pub status: Option<UpdateStatus>,
    /// The service version that this planned change is based on. The change is skipped if the service now has
    /// another version. 0 matches any version.
    #[prost(uint64, tag = "3")]
    pub version: u64,
    /// The number of slots to replace. Set only when an update begins.
    #[prost(uint64, optional, tag = "4")]
    pub slots_to_replace: Option<u64>,
    /// Whether to restore the previous spec. The service has no previous spec afterwards.
    #[prost(bool, tag = "5")]
    pub rollback: bool,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct ReportTasks {
    /// The reporting node. Reports about tasks of other nodes are ignored.
    #[prost(message, required, tag = "1")]
    pub node_id: NodeId,
    #[prost(message, repeated, tag = "2")]
    pub reports: Vec<TaskReport>,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct TaskReport {
    #[prost(message, required, tag = "1")]
    pub task_id: TaskId,
    #[prost(message, required, tag = "2")]
    pub status: TaskStatus,
}
