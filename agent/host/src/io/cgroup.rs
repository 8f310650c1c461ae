//! Reads where the cgroup hierarchies are mounted.

use std::fs::read_to_string;

use crate::core::cgroup::{self, CgroupMounts};

/// Returns the cgroup mounts. The result is empty if procfs cannot be read.
pub fn mounts() -> CgroupMounts {
    cgroup::parse_mounts(&read_to_string("/proc/self/mountinfo").unwrap_or_default())
}
