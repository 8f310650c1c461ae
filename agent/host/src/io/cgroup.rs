//! Reads where the cgroup hierarchies are mounted.

use std::fs::read_to_string;

use crate::core::cgroup::{self, Mounts};

/// Returns no mounts if procfs cannot be read.
pub fn mounts() -> Mounts {
    cgroup::mounts(&read_to_string("/proc/self/mountinfo").unwrap_or_default())
}
