//! Reads the agent's own resource usage from the kernel, and also the host's values for the node-exporter
//! metrics.

use std::fs::{read_dir, read_to_string};

use nix::sys::statvfs::statvfs;

use super::core::node::ProcessStats;
use super::core::node_exporter::HostStats;
use crate::stats::core::parse_value;
use crate::stats::io::disks;

/// Reads the agent's own resource usage. Values that cannot be read are 0.
pub fn process() -> ProcessStats {
    let stat = read_to_string("/proc/self/stat").unwrap_or_default();
    // The process name may contain spaces, so parsing starts after it, at the state field. utime and stime
    // are fields 14 and 15 in proc_pid_stat(5).
    let fields = stat.rsplit_once(") ").map_or("", |(_, fields)| fields);
    let ticks = fields.split(' ').skip(11).take(2);
    let ticks: u64 = ticks.filter_map(|ticks| ticks.parse::<u64>().ok()).sum();
    let status = read_to_string("/proc/self/status").unwrap_or_default();
    ProcessStats {
        cpu: ticks as f64 / 100.0,
        memory: parse_value(&status, "VmRSS").unwrap_or(0) * 1024,
        open_files: read_dir("/proc/self/fd").map_or(0, |files| files.count() as u64),
    }
}

/// Reads the host's statistics, except those of its network interfaces. `now` is Unix time.
pub fn host(now: i64) -> HostStats {
    let text = |path: &str| read_to_string(path).unwrap_or_default();
    let root = statvfs("/").ok();
    HostStats {
        stat: text("/proc/stat"),
        memory: text("/proc/meminfo"),
        load: text("/proc/loadavg"),
        disks: disks(),
        root: root.map(|root| {
            let size = root.fragment_size();
            (root.blocks() * size, root.blocks_available() * size)
        }),
        now,
        ..HostStats::default()
    }
}
