//! Types for `skep status`. An error field of type `String` is empty if there is no error.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::condition::Condition;
use super::finding::{Finding, Health};
use crate::{ClusterId, NodeId, Role, TaskId, TaskState};

/// The response to `GET /skep/status`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    pub version: String,
    pub health: Health,
    /// The problems that were found, the most severe first.
    pub findings: Vec<Finding>,
    /// The problems that a user has silenced. They are not in `findings`, and do not count for `health`.
    pub silenced: Vec<Finding>,
    /// The condition of every declared object. Empty unless this node runs a manager.
    pub conditions: Vec<Condition>,
    /// Whether this node's facts about other nodes may be out of date, because it hears from no leader.
    pub is_stale: bool,
    /// The numbers of healthy nodes, services and tasks. `None` unless this node runs a manager.
    pub overview: Option<Overview>,
    pub engine: EngineStatus,
    pub swarm: SwarmStatus,
    pub damaged_files: Vec<PathBuf>,
    /// The paths of Raft stores that are left over from when this node was a manager.
    pub retained_stores: Vec<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overview {
    /// The number of ready nodes, and of all nodes.
    pub nodes: Count,
    /// The number of managers that respond, and of all managers.
    pub managers: Count,
    /// The number of services whose tasks are all running, and of all services.
    pub services: Count,
    /// The number of running tasks, and of all tasks.
    pub tasks: Count,
}

/// The number of healthy objects, and the total number of objects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Count {
    pub healthy: u64,
    pub total: u64,
}

impl Count {
    pub fn tally<T>(items: impl IntoIterator<Item = T>, is_good: impl Fn(T) -> bool) -> Count {
        items.into_iter().fold(Count::default(), |count, item| Count {
            healthy: count.healthy + u64::from(is_good(item)),
            total: count.total + 1,
        })
    }
}

/// The Docker Engine's settings, or why the Engine does not respond.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EngineStatus {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub live_restore: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "lowercase")]
pub enum SwarmStatus {
    #[default]
    Starting,
    Inactive,
    Locked {
        node_id: NodeId,
    },
    Pending {
        error: String,
    },
    Broken {
        error: String,
    },
    Active(Box<MemberStatus>),
}

impl SwarmStatus {
    pub fn member(&self) -> Option<&MemberStatus> {
        match self {
            Self::Active(member) => Some(member),
            _ => None,
        }
    }

    pub fn node_id(&self) -> Option<&str> {
        match self {
            Self::Locked { node_id } => Some(node_id),
            _ => Some(&self.member()?.node_id),
        }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberStatus {
    #[serde(with = "crate::json::by_name")]
    pub role: Role,
    pub role_error: String,
    pub storage_error: String,
    pub node_id: NodeId,
    pub hostname: Option<String>,
    pub cluster_id: ClusterId,
    pub address: String,
    /// Why this node's manager has halted.
    pub manager_error: Option<String>,
    pub manager_notice: Option<String>,
    /// The swarm's feature level.
    pub level: Option<u32>,
    /// Describes this node's clock skew.
    pub clock: Option<String>,
    /// The leader's address.
    pub leader: Option<String>,
    pub leader_name: Option<String>,
    pub session: SessionStatus,
    /// The managers' addresses.
    pub managers: Vec<String>,
    pub assignments: AssignmentStatus,
    pub network: NetworkStatus,
    pub nodes: Vec<PeerSummary>,
    /// The tasks of this node.
    pub tasks: Vec<TaskSummary>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SessionStatus {
    /// The address of the manager that this session is connected to.
    pub manager: Option<String>,
    pub error: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AssignmentStatus {
    /// The Raft index of the assignments.
    pub index: u64,
    /// Whether a complete set of assignments has arrived in this session.
    pub complete: bool,
    pub items: usize,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkStatus {
    /// The Raft index of the newest assignments that this node's networking has applied. `None` if networking
    /// is not up.
    pub applied: Option<u64>,
    pub error: String,
    pub problems: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerSummary {
    pub id: NodeId,
    pub hostname: String,
    pub address: String,
    pub index: u32,
    pub ready: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskSummary {
    pub id: TaskId,
    pub name: String,
    #[serde(with = "crate::json::by_name")]
    pub desired: TaskState,
    #[serde(with = "crate::json::by_name")]
    pub state: TaskState,
    pub error: String,
}
