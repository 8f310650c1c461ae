//! Reads the kernel's counters for the host and for a container's cgroup (v1 or v2).

use std::collections::BTreeMap;
use std::fs::read_to_string;
use std::path::{Path, PathBuf};

use nix::sys::statvfs::statvfs;
use skep_host::core::cgroup::Mounts;
use skep_host::io::system;
use skep_model::{CardMeasure, DiskMeasure, HostMeasure, TaskMeasure};

use super::core::{self, Passed, Worked};

/// Length of a tick of `/proc/stat`, in nanoseconds (USER_HZ is 100 on all of Linux's architectures but alpha and ia64).
const TICK: u64 = 10_000_000;
/// A cgroup v1 limit above this means no limit, which the kernel shows as the largest page-aligned number.
const NO_LIMIT: u64 = 1 << 62;

/// Returns `None` for a missing file: the container has ended, or the kernel lacks this counter.
fn text(path: impl AsRef<Path>) -> Option<String> {
    read_to_string(path).ok()
}

fn number(path: PathBuf) -> Option<u64> {
    text(path)?.trim().parse().ok()
}

/// Measures the host. `address` is the node's address.
pub fn host(folders: &[PathBuf], address: &str) -> HostMeasure {
    let stat = text("/proc/stat").unwrap_or_default();
    let memory = text("/proc/meminfo").unwrap_or_default();
    let load = text("/proc/loadavg").unwrap_or_default();
    let (cpus, ticks) = core::busy(&stat);
    let kilobytes = |name| core::value(&memory, name).unwrap_or(0) * 1024;
    let started = core::value(&stat, "btime").unwrap_or(0);
    let (cards, disks) = (cards(address), disks());
    HostMeasure {
        started_at: i64::try_from(started).unwrap_or(0) * 1_000_000_000,
        cpus,
        cpu: ticks * TICK,
        load: load.split(' ').next().unwrap_or("").parse().unwrap_or(0.0),
        memory: kilobytes("MemTotal"),
        memory_available: kilobytes("MemAvailable"),
        swap: kilobytes("SwapTotal"),
        swap_free: kilobytes("SwapFree"),
        received: cards.values().map(|card| card.received).sum(),
        sent: cards.values().map(|card| card.sent).sum(),
        cards,
        read: disks.values().map(|disk| disk.read).sum(),
        written: disks.values().map(|disk| disk.written).sum(),
        disks: rooms(folders),
    }
}

/// Traffic counters of this host's interfaces.
pub fn interfaces() -> BTreeMap<String, Passed> {
    core::interfaces(&text("/proc/self/net/dev").unwrap_or_default())
}

/// Counters of the physical interfaces only, because bridges, bonds and VLANs would count the same packets again. If there is none, as in some virtual machines and containers, uses the interface with the node's address.
fn cards(address: &str) -> BTreeMap<String, CardMeasure> {
    let all = interfaces();
    let is_device = |name: &str| Path::new("/sys/class/net").join(name).join("device").exists();
    let mut cards: Vec<&str> = all
        .keys()
        .map(String::as_str)
        .filter(|name| is_device(name))
        .collect();
    let known = system::interfaces().unwrap_or_default();
    if cards.is_empty() {
        let own = known.iter().filter(|interface| {
            let mut addresses = interface.addresses.iter();
            addresses.any(|one| one.to_string() == address)
        });
        cards.extend(own.map(|interface| interface.name.as_str()));
    }
    let cards = cards.into_iter().filter_map(|name| {
        let passed = all.get(name)?;
        let card = CardMeasure {
            received: passed.received,
            sent: passed.sent,
        };
        Some((name.to_string(), card))
    });
    cards.collect()
}

/// Counters of the physical disks only, because the I/O of virtual devices is also counted there.
pub fn disks() -> BTreeMap<String, Worked> {
    let mut disks = core::disks(&text("/proc/diskstats").unwrap_or_default());
    disks.retain(|name, _| Path::new("/sys/block").join(name).join("device").exists());
    disks
}

/// Size and free space of the file systems, by directory.
pub fn rooms(folders: &[PathBuf]) -> BTreeMap<String, DiskMeasure> {
    folders.iter().filter_map(|folder| disk(folder)).collect()
}

fn disk(folder: &Path) -> Option<(String, DiskMeasure)> {
    let found = statvfs(folder).ok()?;
    let measure = DiskMeasure {
        size: found.blocks() * found.fragment_size(),
        available: found.blocks_available() * found.fragment_size(),
    };
    Some((folder.display().to_string(), measure))
}

/// Measures the container of this process. Returns `None` if it has ended.
pub fn process(mounts: &Mounts, pid: i64) -> Option<TaskMeasure> {
    let groups = text(format!("/proc/{pid}/cgroup"))?;
    let devices = text(format!("/proc/{pid}/net/dev"))?;
    let mut interfaces = core::interfaces(&devices);
    interfaces.remove("lo");
    let group = |controller: &str| skep_host::core::cgroup::folder(mounts, &groups, controller);
    let measure = TaskMeasure {
        received: Some(interfaces.values().map(|one| one.received).sum()),
        sent: Some(interfaces.values().map(|one| one.sent).sum()),
        ..TaskMeasure::default()
    };
    let measure = match group("") {
        Some(folder) => second(measure, &folder),
        None => measure,
    };
    Some(first(measure, group))
}

/// Reads the cgroup v2 counters.
fn second(measure: TaskMeasure, folder: &Path) -> TaskMeasure {
    let stat = text(folder.join("cpu.stat")).unwrap_or_default();
    let pages = text(folder.join("memory.stat")).unwrap_or_default();
    let cache = core::value(&pages, "inactive_file").unwrap_or(0);
    let disks = text(folder.join("io.stat")).map(|text| core::transferred(&text));
    TaskMeasure {
        cpu: core::value(&stat, "usage_usec").map(|microseconds| microseconds * 1000),
        memory: number(folder.join("memory.current")).map(|all| all.saturating_sub(cache)),
        memory_limit: number(folder.join("memory.max")),
        read: disks.map(|(read, _)| read),
        written: disks.map(|(_, written)| written),
        ..measure
    }
}

/// Fills in missing values from cgroup v1, which has one hierarchy per controller. A host can use both versions at once.
fn first(measure: TaskMeasure, group: impl Fn(&str) -> Option<PathBuf>) -> TaskMeasure {
    let of = |controller, file| group(controller).map(|folder| folder.join(file));
    let pages = of("memory", "memory.stat").and_then(text).unwrap_or_default();
    let cache = core::value(&pages, "total_inactive_file").unwrap_or(0);
    let disks = of("blkio", "blkio.throttle.io_service_bytes").and_then(text);
    let disks = disks.map(|text| core::transferred(&text));
    let memory = || {
        let all = of("memory", "memory.usage_in_bytes").and_then(number)?;
        Some(all.saturating_sub(cache))
    };
    let limit = || {
        let limit = of("memory", "memory.limit_in_bytes").and_then(number)?;
        (limit < NO_LIMIT).then_some(limit)
    };
    TaskMeasure {
        cpu: measure
            .cpu
            .or_else(|| of("cpuacct", "cpuacct.usage").and_then(number)),
        memory: measure.memory.or_else(memory),
        memory_limit: measure.memory_limit.or_else(limit),
        read: measure.read.or(disks.map(|(read, _)| read)),
        written: measure.written.or(disks.map(|(_, written)| written)),
        ..measure
    }
}

/// What the memory of a container is used for, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUse {
    pub all: u64,
    /// Anonymous memory of its processes.
    pub processes: u64,
    /// Page cache.
    pub files: u64,
}

pub fn memory(mounts: &Mounts, pid: i64) -> Option<MemoryUse> {
    let groups = text(format!("/proc/{pid}/cgroup"))?;
    let group = |controller: &str| skep_host::core::cgroup::folder(mounts, &groups, controller);
    let second = group("").map(|folder| (folder, "memory.current", ["anon", "file"]));
    let first = group("memory").map(|folder| (folder, "memory.usage_in_bytes", ["total_rss", "total_cache"]));
    let mut found = [second, first].into_iter().flatten();
    found.find_map(|(folder, file, names)| {
        let pages = text(folder.join("memory.stat"))?;
        let [processes, files] = names.map(|name| core::value(&pages, name).unwrap_or(0));
        Some(MemoryUse {
            all: number(folder.join(file))?,
            processes,
            files,
        })
    })
}
