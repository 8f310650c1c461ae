//! Resource usage statistics of a node and its tasks (`GET /skep/node/stats`). Each counter is cumulative
//! since the start of the host or container. A client computes rates by comparing two responses. Other
//! versions of Skep may send more or fewer fields.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Timestamp;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeUsageStats {
    pub at: Timestamp,
    pub host: HostUsageStats,
    /// The statistics of the tasks with a running container, by task id.
    pub tasks: BTreeMap<String, TaskUsageStats>,
    /// Packets that the node's eBPF programs dropped, by reason.
    pub drops: BTreeMap<String, u64>,
    /// The requests to the node's gateway since the agent started, by the name of the service.
    pub requests: BTreeMap<String, RequestCounts>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestCounts {
    pub requests: u64,
    /// The requests that got a 5xx status.
    pub errors: u64,
    /// The requests whose client gave up waiting for a task.
    pub unanswered: u64,
}

/// The resource usage of a host. Sizes are in bytes, times in nanoseconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostUsageStats {
    pub started_at: Timestamp,
    pub cpus: u32,
    /// The total busy time of all CPUs.
    pub cpu: u64,
    /// The load average of the last minute.
    pub load: f64,
    pub memory: u64,
    /// The memory that new processes can use without swapping.
    pub memory_available: u64,
    pub swap: u64,
    pub swap_free: u64,
    /// The bytes received. Like `sent`, this is the sum over all network interfaces.
    pub received: u64,
    pub sent: u64,
    /// The traffic of each network interface, by name.
    pub nics: BTreeMap<String, InterfaceUsageStats>,
    /// The bytes read. Like `written`, this is the sum over all disks.
    pub read: u64,
    pub written: u64,
    /// The disks that the agent and Docker use, by directory.
    pub disks: BTreeMap<String, DiskUsageStats>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct InterfaceUsageStats {
    pub received: u64,
    pub sent: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskUsageStats {
    pub size: u64,
    pub available: u64,
}

/// The resource usage of a task. Sizes are in bytes, times in nanoseconds. A value is `None` if the kernel
/// does not track it for the container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskUsageStats {
    pub cpu: Option<u64>,
    /// Memory in use, as `docker stats` counts it: without page cache that the kernel can reclaim at once.
    pub memory: Option<u64>,
    /// The memory limit, or `None` if there is no limit.
    pub memory_limit: Option<u64>,
    /// The bytes received. Like `sent`, this is the sum over the container's interfaces, without loopback.
    pub received: Option<u64>,
    pub sent: Option<u64>,
    /// The bytes read. Like `written`, this is the sum over all disks.
    pub read: Option<u64>,
    pub written: Option<u64>,
}
