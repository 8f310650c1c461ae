//! What a node measures of itself and of its tasks (`GET /skep/measure`). Counters start when the host or the container starts, and
//! only grow. A client computes rates by comparing two answers.
//!
//! Nodes of other versions may lack fields or have more.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Timestamp;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Measure {
    pub at: Timestamp,
    pub host: HostMeasure,
    /// By task id: those whose container runs.
    pub tasks: BTreeMap<String, TaskMeasure>,
    /// Packets that the node's eBPF programs dropped, by reason.
    pub drops: BTreeMap<String, u64>,
}

/// Sizes are in bytes, times in nanoseconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostMeasure {
    pub started_at: Timestamp,
    pub cpus: u32,
    /// Time that all processors together were busy.
    pub cpu: u64,
    /// Processes that run or want to, on average of the last minute.
    pub load: f64,
    pub memory: u64,
    /// What new processes could get without swapping.
    pub memory_available: u64,
    pub swap: u64,
    pub swap_free: u64,
    /// Through all its network cards.
    pub received: u64,
    pub sent: u64,
    /// The same by the card's name.
    pub cards: BTreeMap<String, CardMeasure>,
    /// From and to all its disks.
    pub read: u64,
    pub written: u64,
    /// By the folder that the agent or Docker needs.
    pub disks: BTreeMap<String, DiskMeasure>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CardMeasure {
    pub received: u64,
    pub sent: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskMeasure {
    pub size: u64,
    pub available: u64,
}

/// Sizes are in bytes, times in nanoseconds. What the kernel does not count for the container is absent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskMeasure {
    pub cpu: Option<u64>,
    /// Without the part of the page cache that the kernel can take back at once, as `docker stats` counts.
    pub memory: Option<u64>,
    /// `None`: no limit.
    pub memory_limit: Option<u64>,
    /// Through all its interfaces but the loopback.
    pub received: Option<u64>,
    pub sent: Option<u64>,
    /// From and to disks.
    pub read: Option<u64>,
    pub written: Option<u64>,
}
