//! Reads where the cgroup hierarchies are mounted.

use std::fs::read_to_string;

use crate::core::cgroup::{self, CgroupMounts};

/// Returns no mounts if procfs cannot be read.
pub fn mounts() -> CgroupMounts {
    cgroup::parse_mounts(&read_to_string("/proc/self/mountinfo").unwrap_or_default())
}
