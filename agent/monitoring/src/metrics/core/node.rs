//! `/metrics`: the metrics of one node. After adding a metric, run `UPDATE_GOLDEN=1 cargo test` to update
//! `metrics/golden/node.txt`.

use skep_ebpf_loader::FlowUsage;
use skep_host::core::prometheus::{TextEncoder, seconds};
use skep_model::{NodeUsageStats, PolicyViolation};

use super::service_usage::Usage;
use crate::stats::core::InterfaceStats;

/// A certificate's validity period, in Unix seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Validity {
    pub start: i64,
    pub end: i64,
}

/// The agent's own resource usage.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ProcessStats {
    /// CPU time, in seconds.
    pub cpu: f64,
    /// Memory usage, in bytes.
    pub memory: u64,
    pub open_files: u64,
}

#[derive(Clone, Debug, Default)]
pub struct NodeMetrics {
    pub usage: NodeUsageStats,
    pub flows: Option<FlowUsage>,
    pub violations: Vec<PolicyViolation>,
    /// The number of DNS queries, by outcome.
    pub dns_queries: Vec<(&'static str, u64)>,
    /// Traffic between the nodes: unencrypted, then encrypted.
    pub overlay: [Option<InterfaceStats>; 2],
    /// The floating IPs that are active on this node, each with its activation time (Unix time in ms).
    pub active_floating_ips: Vec<(String, u64)>,
    /// The node's certificate.
    pub certificate: Option<Validity>,
    pub process: ProcessStats,
}

pub fn write(text: &mut TextEncoder, facts: &NodeMetrics, usage: &Usage) {
    let version = [("version", skep_common::version::get())];
    text.gauge("skep_build_info", "The version of Skep on this node.")
        .add(&version, 1);
    host(text, facts);
    services(text, usage);
    network(text, facts);
    if let Some(validity) = facts.certificate {
        let help = "When the node's certificate became valid.";
        text.gauge("skep_node_certificate_start_timestamp_seconds", help)
            .add(&[], validity.start);
        let help =
            "When the node's certificate expires. It is renewed after 50 to 80 percent of its lifetime.";
        text.gauge("skep_node_certificate_expiry_timestamp_seconds", help)
            .add(&[], validity.end);
    }
    process(text, &facts.process);
}

fn host(text: &mut TextEncoder, facts: &NodeMetrics) {
    let host = &facts.usage.host;
    text.gauge("skep_node_cpus", "Processors of the host.")
        .add(&[], host.cpus);
    text.counter("skep_node_cpu_seconds_total", "Time that processors were busy.")
        .add(&[], seconds(host.cpu));
    text.gauge("skep_node_load1", "The host's load average over one minute.")
        .add(&[], host.load);
    for (name, help, value) in [
        ("skep_node_memory_bytes", "Memory of the host.", host.memory),
        (
            "skep_node_memory_available_bytes",
            "Memory that new processes can get without swapping.",
            host.memory_available,
        ),
        ("skep_node_swap_bytes", "Size of the swap space.", host.swap),
        (
            "skep_node_swap_free_bytes",
            "Swap space that is free.",
            host.swap_free,
        ),
    ] {
        text.gauge(name, help).add(&[], value);
    }
    text.gauge("skep_node_boot_time_seconds", "When the host started.")
        .add(&[], host.started_at / 1_000_000_000);
    let help = "Size of the file system where the agent or Docker keeps its files.";
    let mut sizes = text.gauge("skep_node_filesystem_size_bytes", help);
    for (dir, disk) in &host.disks {
        sizes.add(&[("directory", dir)], disk.size);
    }
    let help = "Free space on the file system where the agent or Docker keeps its files.";
    let mut free = text.gauge("skep_node_filesystem_available_bytes", help);
    for (dir, disk) in &host.disks {
        free.add(&[("directory", dir)], disk.available);
    }
    text.counter("skep_node_disk_read_bytes_total", "Read from the host's disks.")
        .add(&[], host.read);
    text.counter(
        "skep_node_disk_written_bytes_total",
        "Written to the host's disks.",
    )
    .add(&[], host.written);
    let help = "Received by the host's network interfaces.";
    let mut received = text.counter("skep_node_network_receive_bytes_total", help);
    for (nic, stats) in &host.nics {
        received.add(&[("device", nic)], stats.received);
    }
    let help = "Sent by the host's network interfaces.";
    let mut sent = text.counter("skep_node_network_transmit_bytes_total", help);
    for (nic, stats) in &host.nics {
        sent.add(&[("device", nic)], stats.sent);
    }
}

/// Writes the usage of this node's tasks, summed by service. A label per task would create new series with
/// every service update.
fn services(text: &mut TextEncoder, usage: &Usage) {
    let mut tasks = text.gauge(
        "skep_service_node_tasks",
        "Tasks of the service that run on this node.",
    );
    for (service, totals) in &usage.services {
        tasks.add(&[("service", service)], totals.tasks);
    }
    let help = "Memory of the service's tasks on this node, without cached files.";
    let mut memory = text.gauge("skep_service_memory_bytes", help);
    for (service, totals) in &usage.services {
        memory.add(&[("service", service)], totals.memory);
    }
    let help = "Processor time that the service's tasks used on this node.";
    let mut cpu = text.counter("skep_service_cpu_seconds_total", help);
    for (service, totals) in &usage.services {
        cpu.add(&[("service", service)], seconds(totals.cpu));
    }
    type Value = fn(&super::service_usage::ServiceUsage) -> u64;
    let bytes: [(&str, &str, Value); 4] = [
        (
            "skep_service_network_receive_bytes_total",
            "Received by the service's tasks on this node.",
            |totals| totals.received,
        ),
        (
            "skep_service_network_transmit_bytes_total",
            "Sent by the service's tasks on this node.",
            |totals| totals.sent,
        ),
        (
            "skep_service_disk_read_bytes_total",
            "Read from disks by the service's tasks on this node.",
            |totals| totals.read,
        ),
        (
            "skep_service_disk_written_bytes_total",
            "Written to disks by the service's tasks on this node.",
            |totals| totals.written,
        ),
    ];
    for (name, help, value) in bytes {
        let mut family = text.counter(name, help);
        for (service, totals) in &usage.services {
            family.add(&[("service", service)], value(totals));
        }
    }
}

fn network(text: &mut TextEncoder, facts: &NodeMetrics) {
    type Value = fn(&InterfaceStats) -> u64;
    let overlay: [(&str, &str, Value); 4] = [
        (
            "skep_overlay_receive_packets_total",
            "Packets of containers and published ports that came from other nodes.",
            |stats| stats.received_packets,
        ),
        (
            "skep_overlay_receive_bytes_total",
            "Size of the packets of containers and published ports that came from other nodes.",
            |stats| stats.received,
        ),
        (
            "skep_overlay_transmit_packets_total",
            "Packets of containers and published ports that went to other nodes.",
            |stats| stats.sent_packets,
        ),
        (
            "skep_overlay_transmit_bytes_total",
            "Size of the packets of containers and published ports that went to other nodes.",
            |stats| stats.sent,
        ),
    ];
    for (name, help, value) in overlay {
        let mut family = text.counter(name, help);
        for (is_encrypted, stats) in ["false", "true"].into_iter().zip(facts.overlay) {
            if let Some(stats) = stats {
                family.add(&[("encrypted", is_encrypted)], value(&stats));
            }
        }
    }
    let help = "Packets that the data plane dropped. 'skep net drops' explains each reason.";
    let mut drops = text.counter("skep_dropped_packets_total", help);
    for (reason, packets) in &facts.usage.drops {
        drops.add(&[("reason", reason)], packets);
    }
    let help = "Packets of this node's containers that violated a network rule.";
    let mut violations = text.counter("skep_network_policy_violations_total", help);
    for violation in &facts.violations {
        let action = if violation.is_audited {
            "audited"
        } else {
            "refused"
        };
        let PolicyViolation { from, to, rule, .. } = violation;
        violations.add(
            &[("from", from), ("to", to), ("rule", rule), ("action", action)],
            violation.packets,
        );
    }
    let flows = facts.flows.iter();
    let tables = flows.flat_map(|flows| {
        [
            ("established", flows.established),
            ("waiting_published", flows.waiting_mesh),
            ("waiting_containers", flows.waiting_vip),
            ("finished", flows.finished),
        ]
    });
    let tables: Vec<_> = tables.collect();
    let mut used = text.gauge(
        "skep_flows",
        "Connections to published ports and virtual IPs in this node's flow tables.",
    );
    for (table, usage) in &tables {
        used.add(&[("table", table)], usage.used);
    }
    let mut limits = text.gauge("skep_flows_limit", "Max number of connections in a flow table.");
    for (table, usage) in &tables {
        limits.add(&[("table", table)], usage.limit);
    }
    let help = "Since when this node holds the floating IP.";
    let mut active_since = text.gauge("skep_floating_ip_active_since_timestamp_seconds", help);
    for (address, since_ms) in &facts.active_floating_ips {
        active_since.add(&[("address", address)], *since_ms as f64 / 1e3);
    }
    let mut queries = text.counter(
        "skep_dns_queries_total",
        "DNS queries from containers, by result.",
    );
    for (result, count) in &facts.dns_queries {
        queries.add(&[("result", result)], count);
    }
}

/// Writes the process metrics, under the names that the Prometheus client libraries use.
fn process(text: &mut TextEncoder, process: &ProcessStats) {
    text.counter("process_cpu_seconds_total", "Processor time of the agent.")
        .add(&[], process.cpu);
    text.gauge("process_resident_memory_bytes", "Memory of the agent.")
        .add(&[], process.memory);
    text.gauge(
        "process_open_fds",
        "Files and connections that the agent has open.",
    )
    .add(&[], process.open_files);
}
