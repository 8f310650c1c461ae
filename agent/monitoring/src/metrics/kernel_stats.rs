//! Reads the agent's own resource usage from the kernel, and also the host's values for the node-exporter
//! metrics.

use std::fs::{read_dir, read_to_string};

use nix::sys::statvfs::statvfs;
use skep_host::io::process_stat;

use super::core::node::ProcessStats;
use super::core::node_exporter::HostStats;
use crate::stats::core::parse_value;
use crate::stats::io::disks;

const TICKS_PER_SECOND: u64 = 100;

/// Returns when a process started, in Unix time. Returns `None` if the process has ended.
pub fn start_time(host: &HostStats, pid: i64) -> Option<i64> {
    let since_boot = process_stat::read(pid).ok()?.starttime / TICKS_PER_SECOND;
    i64::try_from(parse_value(&host.stat, "btime")? + since_boot).ok()
}

/// Reads the agent's own resource usage. Values that cannot be read are 0.
pub fn process() -> ProcessStats {
    let ticks = process_stat::read("self").map_or(0, |stat| stat.utime + stat.stime);
    let status = read_to_string("/proc/self/status").unwrap_or_default();
    ProcessStats {
        cpu: ticks as f64 / TICKS_PER_SECOND as f64,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_starts_after_its_parent() {
        let host = host(0);
        let boot = parse_value(&host.stat, "btime").unwrap() as i64;
        let own = start_time(&host, std::process::id().into()).unwrap();
        assert!(boot < own);
        assert!(start_time(&host, 1).unwrap() <= own);
        assert_eq!(start_time(&host, i64::MAX), None);
    }
}
