//! `/metrics/cadvisor`: exports one series per container, with cAdvisor's names and labels, so that existing
//! dashboards and alerts work. The leader adds the metrics of swarm-scheduler-exporter. The metrics of
//! node-exporter are in `node_exporter.rs`.

use std::collections::BTreeMap;

use skep_host::core::prometheus::{Label, TextEncoder, seconds};
use skep_model::{STACK_LABEL, Service, StringEnum, TaskUsageStats};
use skep_orchestrator::state::ClusterState;
use skep_orchestrator::swarm_summary::{self, ServiceTasks};

use super::node_exporter::HostStats;
use super::swarm::mode;
use crate::stats::io::MemoryUse;

/// Labels whose names are generated at run time.
type OwnedLabels<'a> = Vec<(String, &'a str)>;

/// The container of a task.
#[derive(Clone, Debug, Default)]
pub struct Container {
    pub id: String,
    pub name: String,
    pub image: String,
    pub labels: BTreeMap<String, String>,
    /// When the container started, in Unix time.
    pub started_at: i64,
    pub usage: TaskUsageStats,
    pub memory: MemoryUse,
}

/// Writes the container metrics. As in cAdvisor, the host appears as the container `/`.
pub fn containers(text: &mut TextEncoder, containers: &[Container], host: &HostStats) {
    let nics = &host.interfaces;
    let disks = &host.disks;
    let received = nics.values().map(|nic| nic.received).sum();
    let sent = nics.values().map(|nic| nic.sent).sum();
    let labeled: Vec<(OwnedLabels<'_>, &Container)> = containers
        .iter()
        .map(|container| (labels(container), container))
        .collect();
    type Value = fn(&Container) -> u64;
    let gauges: [(&str, &str, Value); 5] = [
        ("container_memory_usage_bytes", "Memory with cached files.", |c| {
            c.memory.total
        }),
        ("container_memory_rss", "Memory of the processes.", |c| {
            c.memory.anon
        }),
        ("container_memory_cache", "Cached files.", |c| c.memory.page_cache),
        (
            "container_memory_working_set_bytes",
            "Memory without files that were not used recently.",
            |c| c.usage.memory.unwrap_or(0),
        ),
        (
            "container_spec_memory_limit_bytes",
            "Limit of the memory; 0: there is none.",
            |c| c.usage.memory_limit.unwrap_or(0),
        ),
    ];
    for (name, help, value) in gauges {
        let mut family = text.gauge(name, help);
        for (labels, container) in &labeled {
            family.add(&borrowed(labels), value(container));
        }
    }
    let mut cpu = text.counter("container_cpu_usage_seconds_total", "Processor time.");
    for (labels, container) in &labeled {
        cpu.add(&borrowed(labels), seconds(container.usage.cpu.unwrap_or(0)));
    }
    let host_labels = [("id", "/")];
    let counters: [(&str, &str, Value, Option<u64>); 4] = [
        (
            "container_network_receive_bytes_total",
            "Bytes received.",
            |c| c.usage.received.unwrap_or(0),
            Some(received),
        ),
        (
            "container_network_transmit_bytes_total",
            "Bytes sent.",
            |c| c.usage.sent.unwrap_or(0),
            Some(sent),
        ),
        (
            "container_fs_reads_bytes_total",
            "Bytes read from disks.",
            |c| c.usage.read.unwrap_or(0),
            None,
        ),
        (
            "container_fs_writes_bytes_total",
            "Bytes written to disks.",
            |c| c.usage.written.unwrap_or(0),
            None,
        ),
    ];
    for (name, help, value, host_value) in counters {
        let mut family = text.counter(name, help);
        for (labels, container) in &labeled {
            family.add(&borrowed(labels), value(container));
        }
        if let Some(value) = host_value {
            family.add(&host_labels, value);
        }
    }
    text.counter("container_fs_reads_total", "Reads from disks.")
        .add(&host_labels, disks.values().map(|disk| disk.reads).sum::<u64>());
    text.counter("container_fs_writes_total", "Writes to disks.")
        .add(&host_labels, disks.values().map(|disk| disk.writes).sum::<u64>());
    let mut seen = text.gauge("container_last_seen", "Unix time of this scrape.");
    for (labels, _) in &labeled {
        seen.add(&borrowed(labels), host.now);
    }
    let mut started = text.gauge("container_start_time_seconds", "When the container started.");
    for (labels, container) in &labeled {
        started.add(&borrowed(labels), container.started_at);
    }
    // The value is always 0, because dashboards only count these series. cAdvisor also reports 0, unless it
    // is configured to count threads.
    let mut states = text.gauge(
        "container_tasks_state",
        "Always 0. Dashboards count these series.",
    );
    for (labels, _) in &labeled {
        let mut labels = borrowed(labels);
        labels.push(("state", "running"));
        states.add(&labels, 0);
    }
}

fn borrowed<'a>(labels: &'a [(String, &str)]) -> Vec<Label<'a>> {
    labels
        .iter()
        .map(|(name, value)| (name.as_str(), *value))
        .collect()
}

/// Returns a container's cAdvisor labels. The label `id` has the format that cAdvisor uses on hosts without
/// systemd, because many dashboards match `/docker/.*`.
fn labels(container: &Container) -> OwnedLabels<'_> {
    let mut labels: BTreeMap<String, &str> = BTreeMap::new();
    for (name, value) in &container.labels {
        let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        labels.insert(format!("container_label_{name}"), value);
    }
    labels.insert("id".to_string(), &container.id);
    labels.insert("image".to_string(), &container.image);
    labels.insert("name".to_string(), &container.name);
    labels.into_iter().collect()
}

/// Writes `node_meta`. Dashboards join other metrics with it, by `instance` or by the containers' node id
/// label.
pub fn node(text: &mut TextEncoder, id: &str, hostname: &str) {
    let labels = [
        ("node_id", id),
        ("container_label_com_docker_swarm_node_id", id),
        ("node_name", hostname),
    ];
    text.gauge("node_meta", "Names of the node.").add(&labels, 1);
}

/// Writes the service metrics of swarm-scheduler-exporter. Only one manager may export these metrics, because
/// dashboards sum them across all targets.
pub fn services(text: &mut TextEncoder, state: &ClusterState) {
    let services = swarm_summary::services(state);
    let mut desired = text.gauge("swarm_service_desired_replicas", "Desired number of tasks.");
    for entry in &services {
        desired.add(&service_labels(entry.service), entry.status.desired_tasks);
    }
    let mut running = text.gauge("swarm_service_running_replicas", "Tasks of the service that run.");
    for entry in &services {
        running.add(&service_labels(entry.service), entry.status.running_tasks);
    }
    let mut tasks: BTreeMap<(&str, String), u64> = BTreeMap::new();
    for task in state.tasks.values() {
        let state_name = format!("{:?}", task.status.state()).to_lowercase();
        *tasks.entry((&task.service_id, state_name)).or_default() += 1;
    }
    let mut states = text.gauge(
        "swarm_task_replicas_state",
        "Tasks of the service by their state.",
    );
    for ((service, state_name), count) in &tasks {
        if let Some(service) = state.services.get(*service) {
            let [stack, name, mode] = service_labels(service);
            states.add(&[stack, name, mode, ("state", state_name)], count);
        }
    }
    updates(text, &services);
}

fn updates(text: &mut TextEncoder, services: &[ServiceTasks]) {
    let updated = || {
        let services = services.iter().map(|entry| entry.service);
        services.filter_map(|service| Some((service_labels(service), service.update_status.as_ref()?)))
    };
    let mut family = text.gauge("swarm_service_update_state_info", "The state of the last update.");
    for ([stack, name, mode], update) in updated() {
        family.add(&[stack, name, mode, ("state", update.state().as_str())], 1);
    }
    let mut family = text.gauge(
        "swarm_service_update_started_timestamp_seconds",
        "When the last update started.",
    );
    for (labels, update) in updated() {
        if let Some(at) = update.started_at {
            family.add(&labels, at / 1_000_000_000);
        }
    }
    let mut family = text.gauge(
        "swarm_service_update_completed_timestamp_seconds",
        "When the last update ended.",
    );
    for (labels, update) in updated() {
        if let Some(at) = update.completed_at {
            family.add(&labels, at / 1_000_000_000);
        }
    }
}

fn service_labels(service: &Service) -> [Label<'_>; 3] {
    [
        (
            "stack",
            service.spec.labels.get(STACK_LABEL).map_or("", String::as_str),
        ),
        ("service", &service.spec.name),
        ("service_mode", mode(service)),
    ]
}
