//! Reads the agent's own resource usage from the kernel, and also the host's values for the node-exporter
//! metrics.

use std::fs::{read_dir, read_to_string};

use nix::sys::statvfs::statvfs;

use super::core::node::ProcessStats;
use super::core::node_exporter::HostStats;
use crate::stats::core::{parse_stat_field, parse_value};
use crate::stats::io::disks;

/// Numbers of fields in proc_pid_stat(5). Their unit is ticks.
const USER_TIME: usize = 14;
const SYSTEM_TIME: usize = 15;
const START_TIME: usize = 22;
const TICKS_PER_SECOND: u64 = 100;

/// Returns when a process started, in Unix time. Returns `None` if the process has ended.
pub fn start_time(host: &HostStats, pid: i64) -> Option<i64> {
    let stat = read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let since_boot = parse_stat_field(&stat, START_TIME)? / TICKS_PER_SECOND;
    i64::try_from(parse_value(&host.stat, "btime")? + since_boot).ok()
}

/// Reads the agent's own resource usage. Values that cannot be read are 0.
pub fn process() -> ProcessStats {
    let stat = read_to_string("/proc/self/stat").unwrap_or_default();
    let ticks: u64 = [USER_TIME, SYSTEM_TIME]
        .iter()
        .filter_map(|field| parse_stat_field(&stat, *field))
        .sum();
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
