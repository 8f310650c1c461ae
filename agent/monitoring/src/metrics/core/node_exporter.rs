//! Provides the node-exporter metrics that existing Swarm dashboards use. They are part of
//! `/metrics/cadvisor`, because dashboards join them with the metric `node_meta`. The join works only if all
//! these metrics come from the same address.

use std::collections::BTreeMap;

use skep_host::core::prometheus::TextEncoder;
use skep_model::InterfaceUsageStats;

use crate::stats::core::DiskStats;

/// The host's raw statistics.
#[derive(Clone, Debug, Default)]
pub struct HostStats {
    /// The contents of `/proc/stat`.
    pub stat: String,
    /// The contents of `/proc/meminfo`.
    pub memory: String,
    /// The contents of `/proc/loadavg`.
    pub load: String,
    pub disks: BTreeMap<String, DiskStats>,
    pub interfaces: BTreeMap<String, InterfaceUsageStats>,
    /// The total size and the free space of the root file system, in bytes.
    pub root: Option<(u64, u64)>,
    /// The current Unix time.
    pub now: i64,
}

pub fn write(text: &mut TextEncoder, host: &HostStats) {
    write_cpu_times(text, &host.stat);
    for (name, fields) in host.memory.lines().filter_map(|line| line.split_once(':')) {
        let mut fields = fields.split_ascii_whitespace();
        let value = fields.next().and_then(|field| field.parse::<u64>().ok());
        // Values without a unit are page counts, which no dashboard uses.
        if let (Some(kilobytes), Some("kB")) = (value, fields.next()) {
            let name = name.replace('(', "_").replace(')', "");
            let name = format!("node_memory_{name}_bytes");
            text.gauge(
                &name,
                "A value of /proc/meminfo. Each size in that file has such a metric.",
            )
            .add(&[], kilobytes * 1024);
        }
    }
    for (name, load) in ["node_load1", "node_load5", "node_load15"]
        .into_iter()
        .zip(host.load.split(' '))
    {
        text.gauge(name, "The host's load average.").add(&[], load);
    }
    if let Some((size, free)) = host.root {
        // Use the mount point `/rootfs`, which is where an exporter in a container sees the host's root.
        for (name, value) in [
            ("node_filesystem_size_bytes", size),
            ("node_filesystem_free_bytes", free),
            ("node_filesystem_avail_bytes", free),
        ] {
            text.gauge(name, "Space on the root file system.")
                .add(&[("mountpoint", "/rootfs")], value);
        }
    }
    disks(text, &host.disks);
    type Value = fn(&InterfaceUsageStats) -> u64;
    let families: [(&str, Value); 2] = [
        ("node_network_receive_bytes_total", |nic| nic.received),
        ("node_network_transmit_bytes_total", |nic| nic.sent),
    ];
    for (name, value) in families {
        let mut family = text.counter(name, "Bytes of one network interface.");
        for (nic, stats) in &host.interfaces {
            family.add(&[("device", nic)], value(stats));
        }
    }
    let started = host.stat.lines().find_map(|line| line.strip_prefix("btime "));
    if let Some(started) = started {
        text.gauge("node_boot_time_seconds", "When the host started.")
            .add(&[], started);
    }
    text.gauge("node_time_seconds", "The host's clock.")
        .add(&[], host.now);
}

fn write_cpu_times(text: &mut TextEncoder, stat: &str) {
    const MODES: [&str; 8] = [
        "user", "nice", "system", "idle", "iowait", "irq", "softirq", "steal",
    ];
    let mut family = text.counter(
        "node_cpu_seconds_total",
        "Time that each processor spent in each mode.",
    );
    for line in stat.lines() {
        let mut fields = line.split_ascii_whitespace();
        let number = fields.next().and_then(|name| name.strip_prefix("cpu"));
        let Some(number) = number.filter(|number| !number.is_empty()) else {
            continue;
        };
        for (mode, ticks) in MODES.into_iter().zip(fields) {
            let ticks: u64 = ticks.parse().unwrap_or(0);
            family.add(&[("cpu", number), ("mode", mode)], ticks as f64 / 100.0);
        }
    }
}

fn disks(text: &mut TextEncoder, disks: &BTreeMap<String, DiskStats>) {
    type Value = fn(&DiskStats) -> u64;
    let families: [(&str, Value); 4] = [
        ("node_disk_read_bytes_total", |disk| disk.read),
        ("node_disk_reads_completed_total", |disk| disk.reads),
        ("node_disk_written_bytes_total", |disk| disk.written),
        ("node_disk_writes_completed_total", |disk| disk.writes),
    ];
    for (name, value) in families {
        let mut family = text.counter(name, "Total of one disk since boot.");
        for (disk, stats) in disks {
            family.add(&[("device", disk)], value(stats));
        }
    }
}
