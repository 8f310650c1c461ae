//! Pure functions that parse the kernel's statistics about the host and about control groups.

use std::collections::BTreeMap;

use procfs_core::net::InterfaceDeviceStatus;
use procfs_core::{DiskStat, FromBufRead};

/// Parses the number after the key `name` at the start of a line, as in `cpu.stat`.
pub fn parse_value(text: &str, name: &str) -> Option<u64> {
    let lines = text.lines().filter_map(|line| line.split_once([' ', ':']));
    let mut found = lines.filter(|(key, _)| *key == name);
    found.next()?.1.split_ascii_whitespace().next()?.parse().ok()
}

/// Bytes read and written: sums of all devices in `io.stat` or in `blkio.throttle.io_service_bytes`.
pub fn parse_io_bytes(text: &str) -> (u64, u64) {
    let mut sums = (0, 0);
    for line in text.lines() {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        for field in &fields {
            let number = |text: &str| text.parse::<u64>().unwrap_or(0);
            match field.split_once('=') {
                Some(("rbytes", bytes)) => sums.0 += number(bytes),
                Some(("wbytes", bytes)) => sums.1 += number(bytes),
                _ => {}
            }
        }
        if let [_, kind, bytes] = fields.as_slice() {
            match *kind {
                "Read" => sums.0 += bytes.parse::<u64>().unwrap_or(0),
                "Write" => sums.1 += bytes.parse::<u64>().unwrap_or(0),
                _ => {}
            }
        }
    }
    sums
}

/// Traffic counters of a network interface. `received` and `sent` are bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InterfaceStats {
    pub received: u64,
    pub received_packets: u64,
    pub sent: u64,
    pub sent_packets: u64,
}

/// Parses `/proc/PID/net/dev` into counters by interface.
pub fn parse_net_dev(text: &str) -> BTreeMap<String, InterfaceStats> {
    let interfaces = InterfaceDeviceStatus::from_buf_read(text.as_bytes()).map(|all| all.0);
    let read = interfaces.unwrap_or_default().into_iter().map(|(name, device)| {
        let stats = InterfaceStats {
            received: device.recv_bytes,
            received_packets: device.recv_packets,
            sent: device.sent_bytes,
            sent_packets: device.sent_packets,
        };
        (name, stats)
    });
    read.collect()
}

/// I/O counters of a disk. `reads` and `writes` are operations, `read` and `written` are bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskStats {
    pub reads: u64,
    pub read: u64,
    pub writes: u64,
    pub written: u64,
}

/// Parses `/proc/diskstats` into counters by device, including partitions.
pub fn parse_diskstats(text: &str) -> BTreeMap<String, DiskStats> {
    /// The size of a sector in `/proc/diskstats`. It is always 512 bytes, whatever the disk's real sector
    /// size (Documentation/admin-guide/iostats.rst).
    const SECTOR_SIZE: u64 = 512;
    let read = text.lines().flat_map(DiskStat::from_line).map(|disk| {
        let stats = DiskStats {
            reads: disk.reads,
            read: disk.sectors_read * SECTOR_SIZE,
            writes: disk.writes,
            written: disk.sectors_written * SECTOR_SIZE,
        };
        (disk.name, stats)
    });
    read.collect()
}

/// Parses `/proc/stat` into the number of CPUs and their busy time, in ticks of 1/100 s.
pub fn parse_cpu_ticks(text: &str) -> (u32, u64) {
    let cpus = text.lines().filter(|line| {
        let number = line.strip_prefix("cpu").unwrap_or("");
        number.starts_with(|c: char| c.is_ascii_digit())
    });
    let all = text.lines().find_map(|line| line.strip_prefix("cpu "));
    // The fields are: user nice system idle iowait irq softirq steal. Guest time is included in the first
    // two.
    let ticks = all.unwrap_or("").split_ascii_whitespace().take(8).enumerate();
    let busy = ticks.filter(|(at, _)| !matches!(at, 3 | 4 | 7));
    let sum = busy.filter_map(|(_, ticks)| ticks.parse::<u64>().ok()).sum();
    (u32::try_from(cpus.count()).unwrap_or(u32::MAX), sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_cgroup_stats() {
        assert_eq!(
            parse_value("usage_usec 15\nuser_usec 3\n", "usage_usec"),
            Some(15)
        );
        assert_eq!(parse_value("MemTotal:   2048 kB\n", "MemTotal"), Some(2048));
        assert_eq!(
            parse_io_bytes("254:0 rbytes=5 wbytes=7 rios=1\n253:0 rbytes=1 wbytes=0\n"),
            (6, 7)
        );
        assert_eq!(
            parse_io_bytes("254:0 Read 5\n254:0 Write 7\n254:0 Sync 9\nTotal 12\n"),
            (5, 7)
        );
    }

    #[test]
    fn parses_host_stats() {
        let stat = "cpu  10 1 5 900 30 2 3 4 0 0\ncpu0 5 1 2 450 15 1 1 2 0 0\ncpu1 5 0 3 450 15 1 2 2 0 0\nctxt 9\n";
        assert_eq!(parse_cpu_ticks(stat), (2, 21));
        let dev = "Inter-|\n face |bytes\n    lo: 99 1 0 0 0 0 0 0 99 1 0 0 0 0 0 0\n  eth0: 5 1 0 0 0 0 0 0 7 2 0 0 0 0 0 0\n";
        let passed = InterfaceStats {
            received: 5,
            received_packets: 1,
            sent: 7,
            sent_packets: 2,
        };
        assert_eq!(parse_net_dev(dev).get("eth0"), Some(&passed));
        let disk = " 254       0 vda 10 1 16 9 20 2 32 9 0 1 1\n 254       1 vda1 1 0 8 0 0 0 0 0 0 0 0\n";
        let worked = DiskStats {
            reads: 10,
            read: 8192,
            writes: 20,
            written: 16384,
        };
        assert_eq!(parse_diskstats(disk).get("vda"), Some(&worked));
    }
}
