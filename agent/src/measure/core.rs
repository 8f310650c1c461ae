//! Pure functions that parse the kernel's statistics about the host and about control groups.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Where each hierarchy of control groups is mounted, with the group that is its root there. `""`: version 2.
pub type Mounts = BTreeMap<String, (PathBuf, PathBuf)>;

/// From `/proc/self/mountinfo` (proc_pid_mountinfo(5)).
pub fn mounts(text: &str) -> Mounts {
    let mut mounts = Mounts::new();
    for line in text.lines() {
        let Some((mount, system)) = line.split_once(" - ") else {
            continue;
        };
        let mut words = mount.split(' ').skip(3);
        let (Some(root), Some(place)) = (words.next(), words.next()) else {
            continue;
        };
        let mut system = system.split(' ');
        let place = (PathBuf::from(place), PathBuf::from(root));
        match (system.next(), system.nth(1)) {
            (Some("cgroup2"), _) => {
                mounts.insert(String::new(), place);
            }
            (Some("cgroup"), Some(options)) => {
                for option in options.split(',') {
                    mounts.insert(option.to_string(), place.clone());
                }
            }
            _ => {}
        }
    }
    mounts
}

/// The folder of a process's group, from `/proc/PID/cgroup` (cgroups(7)). `controller`: of version 1; `""`: version 2. `None`: the
/// process is in no group of its own.
pub fn folder(mounts: &Mounts, groups: &str, controller: &str) -> Option<PathBuf> {
    let group = groups.lines().find_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let is_it = controllers.split(',').any(|one| one == controller);
        is_it.then_some(group)
    })?;
    let (place, root) = mounts.get(controller)?;
    let inside = Path::new(group).strip_prefix(root).ok()?;
    (inside != Path::new("")).then(|| place.join(inside))
}

/// The number behind a word at the beginning of a line, as in `cpu.stat`.
pub fn value(text: &str, name: &str) -> Option<u64> {
    let lines = text.lines().filter_map(|line| line.split_once([' ', ':']));
    let mut found = lines.filter(|(key, _)| *key == name);
    found.next()?.1.split_ascii_whitespace().next()?.parse().ok()
}

/// Bytes read and written: sums of all devices in `io.stat` or in `blkio.throttle.io_service_bytes`.
pub fn transferred(text: &str) -> (u64, u64) {
    let mut sums = (0, 0);
    for line in text.lines() {
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        for word in &words {
            let number = |text: &str| text.parse::<u64>().unwrap_or(0);
            match word.split_once('=') {
                Some(("rbytes", bytes)) => sums.0 += number(bytes),
                Some(("wbytes", bytes)) => sums.1 += number(bytes),
                _ => {}
            }
        }
        if let [_, kind, bytes] = words.as_slice() {
            match *kind {
                "Read" => sums.0 += bytes.parse::<u64>().unwrap_or(0),
                "Write" => sums.1 += bytes.parse::<u64>().unwrap_or(0),
                _ => {}
            }
        }
    }
    sums
}

/// What went through a network interface.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Passed {
    pub received: u64,
    pub received_packets: u64,
    pub sent: u64,
    pub sent_packets: u64,
}

/// By interface, from `/proc/PID/net/dev`.
pub fn interfaces(text: &str) -> BTreeMap<String, Passed> {
    let interfaces = text.lines().filter_map(|line| line.split_once(':'));
    let read = interfaces.map(|(name, numbers)| {
        let numbers: Vec<u64> = numbers.split_ascii_whitespace().flat_map(str::parse).collect();
        let number = |at: usize| numbers.get(at).copied().unwrap_or(0);
        let passed = Passed {
            received: number(0),
            received_packets: number(1),
            sent: number(8),
            sent_packets: number(9),
        };
        (name.trim().to_string(), passed)
    });
    read.collect()
}

/// What disks have done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Worked {
    pub reads: u64,
    pub read: u64,
    pub writes: u64,
    pub written: u64,
}

/// By device, with partitions, from `/proc/diskstats`.
pub fn disks(text: &str) -> BTreeMap<String, Worked> {
    /// Bytes, whatever the disk's own are (Documentation/admin-guide/iostats.rst).
    const SECTOR: u64 = 512;
    let read = text.lines().filter_map(|line| {
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        let number = |at: usize| {
            words
                .get(at)
                .and_then(|word| word.parse::<u64>().ok())
                .unwrap_or(0)
        };
        let worked = Worked {
            reads: number(3),
            read: number(5) * SECTOR,
            writes: number(7),
            written: number(9) * SECTOR,
        };
        Some((words.get(2)?.to_string(), worked))
    });
    read.collect()
}

/// Processors, and the ticks of the clock (1/100 s) in which they were busy, from `/proc/stat`.
pub fn busy(text: &str) -> (u32, u64) {
    let cpus = text.lines().filter(|line| {
        let number = line.strip_prefix("cpu").unwrap_or("");
        number.starts_with(|c: char| c.is_ascii_digit())
    });
    let all = text.lines().find_map(|line| line.strip_prefix("cpu "));
    // user nice system idle iowait irq softirq steal; guests' time is in the first two.
    let ticks = all.unwrap_or("").split_ascii_whitespace().take(8).enumerate();
    let busy = ticks.filter(|(at, _)| !matches!(at, 3 | 4 | 7));
    let sum = busy.filter_map(|(_, ticks)| ticks.parse::<u64>().ok()).sum();
    (u32::try_from(cpus.count()).unwrap_or(u32::MAX), sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_of_both_versions() {
        let both = "33 32 0:30 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu,cpuacct\n\
                    40 32 0:40 /node /sys/fs/cgroup/unified rw,relatime shared:9 - cgroup2 cgroup2 rw\n";
        let mounts = mounts(both);
        let groups = "1:cpu,cpuacct:/docker/abc\n0::/node/docker/abc\n";
        let found = |controller| folder(&mounts, groups, controller);
        assert_eq!(found("cpuacct"), Some("/sys/fs/cgroup/cpu/docker/abc".into()));
        assert_eq!(found(""), Some("/sys/fs/cgroup/unified/docker/abc".into()));
        assert_eq!(found("memory"), None);
        assert_eq!(
            folder(&mounts, "1:cpu:/\n", "cpu"),
            None,
            "the root is everybody's"
        );
    }

    #[test]
    fn numbers_of_groups() {
        assert_eq!(value("usage_usec 15\nuser_usec 3\n", "usage_usec"), Some(15));
        assert_eq!(value("MemTotal:   2048 kB\n", "MemTotal"), Some(2048));
        assert_eq!(
            transferred("254:0 rbytes=5 wbytes=7 rios=1\n253:0 rbytes=1 wbytes=0\n"),
            (6, 7)
        );
        assert_eq!(
            transferred("254:0 Read 5\n254:0 Write 7\n254:0 Sync 9\nTotal 12\n"),
            (5, 7)
        );
    }

    #[test]
    fn numbers_of_the_host() {
        let stat = "cpu  10 1 5 900 30 2 3 4 0 0\ncpu0 5 1 2 450 15 1 1 2 0 0\ncpu1 5 0 3 450 15 1 2 2 0 0\nctxt 9\n";
        assert_eq!(busy(stat), (2, 21));
        let dev = " face |bytes\n    lo: 99 1 0 0 0 0 0 0 99 1 0 0 0 0 0 0\n  eth0: 5 1 0 0 0 0 0 0 7 2 0 0 0 0 0 0\n";
        let passed = Passed {
            received: 5,
            received_packets: 1,
            sent: 7,
            sent_packets: 2,
        };
        assert_eq!(interfaces(dev).get("eth0"), Some(&passed));
        let disk = " 254       0 vda 10 1 16 9 20 2 32 9 0 1 1\n 254       1 vda1 1 0 8 0 0 0 0 0 0 0 0\n";
        let worked = Worked {
            reads: 10,
            read: 8192,
            writes: 20,
            written: 16384,
        };
        assert_eq!(disks(disk).get("vda"), Some(&worked));
    }
}
