//! Reads the kernel's counters for the host and for a container's cgroup (v1 or v2).

use std::collections::BTreeMap;
use std::fs::read_to_string;
use std::path::{Path, PathBuf};

use nix::sys::statvfs::statvfs;
use skep_host::core::cgroup::CgroupMounts;
use skep_host::io::system;
use skep_model::{DiskUsageStats, HostUsageStats, InterfaceUsageStats, TaskUsageStats};

use super::core::{self, DiskStats, InterfaceStats};

/// Length of a tick of `/proc/stat`, in nanoseconds (USER_HZ is 100 on all of Linux's architectures but alpha
/// and ia64).
const TICK_NS: u64 = 10_000_000;
/// A cgroup v1 limit above this value means "unlimited". The kernel shows "unlimited" as the largest
/// page-aligned number.
const NO_LIMIT: u64 = 1 << 62;

/// Reads a counter file. Returns `None` if it is missing, because the container has ended or the kernel lacks
/// this counter.
fn read_text(path: impl AsRef<Path>) -> Option<String> {
    read_to_string(path).ok()
}

fn read_number(path: PathBuf) -> Option<u64> {
    read_text(path)?.trim().parse().ok()
}

/// Measures the host. `address` is the node's address.
pub fn host(dirs: &[PathBuf], address: &str) -> HostUsageStats {
    let stat = read_text("/proc/stat").unwrap_or_default();
    let memory = read_text("/proc/meminfo").unwrap_or_default();
    let load = read_text("/proc/loadavg").unwrap_or_default();
    let (cpus, ticks) = core::parse_cpu_ticks(&stat);
    let kilobytes = |name| core::parse_value(&memory, name).unwrap_or(0) * 1024;
    let started = core::parse_value(&stat, "btime").unwrap_or(0);
    let nics = physical_interfaces(address);
    let disks = disks();
    HostUsageStats {
        started_at: i64::try_from(started).unwrap_or(0) * 1_000_000_000,
        cpus,
        cpu: ticks * TICK_NS,
        load: load.split(' ').next().unwrap_or("").parse().unwrap_or(0.0),
        memory: kilobytes("MemTotal"),
        memory_available: kilobytes("MemAvailable"),
        swap: kilobytes("SwapTotal"),
        swap_free: kilobytes("SwapFree"),
        received: nics.values().map(|nic| nic.received).sum(),
        sent: nics.values().map(|nic| nic.sent).sum(),
        nics,
        read: disks.values().map(|disk| disk.read).sum(),
        written: disks.values().map(|disk| disk.written).sum(),
        disks: disk_usage(dirs),
    }
}

/// Traffic counters of this host's interfaces.
pub fn interfaces() -> BTreeMap<String, InterfaceStats> {
    core::parse_net_dev(&read_text("/proc/self/net/dev").unwrap_or_default())
}

/// Counters of the physical interfaces only, because bridges, bonds and VLANs would count the same packets
/// again. Some virtual machines and containers have no physical interface. There, the interface with the
/// node's address is used.
fn physical_interfaces(address: &str) -> BTreeMap<String, InterfaceUsageStats> {
    let all = interfaces();
    let is_device = |name: &str| Path::new("/sys/class/net").join(name).join("device").exists();
    let mut nics: Vec<&str> = all
        .keys()
        .map(String::as_str)
        .filter(|name| is_device(name))
        .collect();
    let host_interfaces = system::interfaces().unwrap_or_default();
    if nics.is_empty() {
        let matching = host_interfaces.iter().filter(|interface| {
            let mut addresses = interface.addresses.iter();
            addresses.any(|candidate| candidate.to_string() == address)
        });
        nics.extend(matching.map(|interface| interface.name.as_str()));
    }
    let nics = nics.into_iter().filter_map(|name| {
        let stats = all.get(name)?;
        let nic = InterfaceUsageStats {
            received: stats.received,
            sent: stats.sent,
        };
        Some((name.to_string(), nic))
    });
    nics.collect()
}

/// Returns the counters of physical disks only, because they already include the I/O of virtual devices.
pub fn disks() -> BTreeMap<String, DiskStats> {
    let mut disks = core::parse_diskstats(&read_text("/proc/diskstats").unwrap_or_default());
    disks.retain(|name, _| Path::new("/sys/block").join(name).join("device").exists());
    disks
}

/// Size and free space of the file systems, by directory.
pub fn disk_usage(dirs: &[PathBuf]) -> BTreeMap<String, DiskUsageStats> {
    dirs.iter().filter_map(|dir| disk(dir)).collect()
}

fn disk(dir: &Path) -> Option<(String, DiskUsageStats)> {
    let found = statvfs(dir).ok()?;
    let usage = DiskUsageStats {
        size: found.blocks() * found.fragment_size(),
        available: found.blocks_available() * found.fragment_size(),
    };
    Some((dir.display().to_string(), usage))
}

/// Measures the container that runs the process `pid`. Returns `None` if the process has exited.
pub fn process(mounts: &CgroupMounts, pid: i64) -> Option<TaskUsageStats> {
    let groups = read_text(format!("/proc/{pid}/cgroup"))?;
    let devices = read_text(format!("/proc/{pid}/net/dev"))?;
    let mut interfaces = core::parse_net_dev(&devices);
    interfaces.remove("lo");
    let group = |controller: &str| skep_host::core::cgroup::cgroup_dir(mounts, &groups, controller);
    let usage = TaskUsageStats {
        received: Some(interfaces.values().map(|stats| stats.received).sum()),
        sent: Some(interfaces.values().map(|stats| stats.sent).sum()),
        ..TaskUsageStats::default()
    };
    let usage = match group("") {
        Some(dir) => read_cgroup_v2(usage, &dir),
        None => usage,
    };
    Some(read_cgroup_v1(usage, group))
}

/// Reads the cgroup v2 counters.
fn read_cgroup_v2(usage: TaskUsageStats, dir: &Path) -> TaskUsageStats {
    let stat = read_text(dir.join("cpu.stat")).unwrap_or_default();
    let pages = read_text(dir.join("memory.stat")).unwrap_or_default();
    let cache = core::parse_value(&pages, "inactive_file").unwrap_or(0);
    let disks = read_text(dir.join("io.stat")).map(|text| core::parse_io_bytes(&text));
    TaskUsageStats {
        cpu: core::parse_value(&stat, "usage_usec").map(|microseconds| microseconds * 1000),
        memory: read_number(dir.join("memory.current")).map(|all| all.saturating_sub(cache)),
        memory_limit: read_number(dir.join("memory.max")),
        read: disks.map(|(read, _)| read),
        written: disks.map(|(_, written)| written),
        ..usage
    }
}

/// Fills in missing values from cgroup v1, which has one hierarchy per controller. A host can use both
/// versions at once.
fn read_cgroup_v1(usage: TaskUsageStats, group: impl Fn(&str) -> Option<PathBuf>) -> TaskUsageStats {
    let path_of = |controller, file| group(controller).map(|dir| dir.join(file));
    let pages = path_of("memory", "memory.stat")
        .and_then(read_text)
        .unwrap_or_default();
    let cache = core::parse_value(&pages, "total_inactive_file").unwrap_or(0);
    let disks = path_of("blkio", "blkio.throttle.io_service_bytes").and_then(read_text);
    let disks = disks.map(|text| core::parse_io_bytes(&text));
    let memory = || {
        let all = path_of("memory", "memory.usage_in_bytes").and_then(read_number)?;
        Some(all.saturating_sub(cache))
    };
    let limit = || {
        let limit = path_of("memory", "memory.limit_in_bytes").and_then(read_number)?;
        (limit < NO_LIMIT).then_some(limit)
    };
    TaskUsageStats {
        cpu: usage
            .cpu
            .or_else(|| path_of("cpuacct", "cpuacct.usage").and_then(read_number)),
        memory: usage.memory.or_else(memory),
        memory_limit: usage.memory_limit.or_else(limit),
        read: usage.read.or(disks.map(|(read, _)| read)),
        written: usage.written.or(disks.map(|(_, written)| written)),
        ..usage
    }
}

/// A breakdown of a container's memory usage, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUse {
    pub total: u64,
    /// Anonymous memory of its processes.
    pub anon: u64,
    /// Page cache.
    pub page_cache: u64,
}

pub fn memory(mounts: &CgroupMounts, pid: i64) -> Option<MemoryUse> {
    let groups = read_text(format!("/proc/{pid}/cgroup"))?;
    let group = |controller: &str| skep_host::core::cgroup::cgroup_dir(mounts, &groups, controller);
    let v2 = group("").map(|dir| (dir, "memory.current", ["anon", "file"]));
    let v1 = group("memory").map(|dir| (dir, "memory.usage_in_bytes", ["total_rss", "total_cache"]));
    let mut found = [v2, v1].into_iter().flatten();
    found.find_map(|(dir, file, names)| {
        let pages = read_text(dir.join("memory.stat"))?;
        let [processes, files] = names.map(|name| core::parse_value(&pages, name).unwrap_or(0));
        Some(MemoryUse {
            total: read_number(dir.join(file))?,
            anon: processes,
            page_cache: files,
        })
    })
}
