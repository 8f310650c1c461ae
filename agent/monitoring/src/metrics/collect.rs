//! Collects the values of the metrics from the other parts of the agent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_common::blocking::blocking;
use skep_dns::Outcome;
use skep_docker::engine::create::label;
use skep_host::error_format::chain;
use skep_host::io::cgroup::mounts;
use skep_manager::Manager;
use skep_model::{NodeId, TaskAssignment};
use skep_network::Driver;
use skep_network::links::core::interfaces::{TUNNEL_NAME, VXLAN_NAME};
use skep_orchestrator::conditions::assess;
use skep_orchestrator::state::ClusterState;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::core::cadvisor::Container;
use super::core::node::{self, Validity};
use super::core::node_exporter::HostStats;
use super::core::service_usage::Usage;
use super::core::swarm::{self, TaskFailures};
use super::kernel_stats;
use crate::data_sources::{HostContext, NodeContext};
use crate::health;
use crate::stats::io::{MemoryUse, interfaces, memory};
use crate::stats::{measure, task_pids};

/// How long a manager's state still counts as current after the manager has lost its leader. This is longer
/// than an election takes.
const ELECTION_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// The sources of all metrics.
pub struct Collector {
    pub host_context: HostContext,
    pub context: NodeContext,
    pub driver: Driver,
    pub counters: Mutex<Counters>,
}

/// State that is kept between scrapes.
#[derive(Default)]
pub struct Counters {
    pub usage: Usage,
    pub failures: TaskFailures,
    cache: health::Cache,
    /// When this manager last had a leader.
    leader_seen_at: Option<Instant>,
}

pub async fn node(source: &Collector) -> node::NodeMetrics {
    let context = &source.context;
    let usage = measure(&source.host_context, Some(context)).await;
    let (process, interfaces) = blocking(|| (kernel_stats::process(), interfaces())).await;
    let mut facts = node::NodeMetrics {
        usage,
        process,
        overlay: [VXLAN_NAME, TUNNEL_NAME].map(|name| interfaces.get(name).copied()),
        certificate: context.identity.borrow().claims().map(|claims| Validity {
            start: claims.issued,
            end: claims.not_after,
        }),
        ..node::NodeMetrics::default()
    };
    if let Some(network) = context.network() {
        facts.flows = match network.flow_usage().await {
            Ok(usage) => Some(usage),
            Err(error) => {
                tracing::debug!(error = %chain(&error), "the flows were not counted");
                None
            }
        };
        match network.violations().await {
            Ok(violations) => facts.violations = violations,
            Err(error) => tracing::debug!(error = %chain(&error), "the policy violations were not counted"),
        }
        let counts = network.dns_counts();
        facts.dns_queries = Outcome::ALL
            .map(|outcome| (outcome.name(), counts.get(outcome)))
            .to_vec();
        let assignments = context.desired.borrow().assignments.clone();
        let self_index = assignments.swarm.as_ref().map(|swarm| swarm.self_index);
        let owners = network.floating_ip_owners().borrow().clone();
        let addresses = assignments.floating_ips.values().filter_map(|floating_ip| {
            let owners = owners
                .get(&floating_ip.index)
                .filter(|owners| owners.holder == self_index)?;
            Some((floating_ip.address.ip().to_string(), owners.since_unix_ms))
        });
        facts.active_floating_ips = addresses.collect();
    }
    facts
}

pub fn is_leader(source: &Collector, manager: &Manager) -> bool {
    let leader = manager.leader();
    let leader = leader.borrow();
    leader
        .as_ref()
        .is_some_and(|leader| leader.node_id == source.context.node_id)
}

pub fn swarm(
    source: &Collector,
    manager: &Manager,
    state: &ClusterState,
    counters: &mut Counters,
) -> swarm::ManagerMetrics {
    let now = source.host_context.clock.now_s();
    let mut evidence = health::gather_evidence(&source.context, manager, state, &mut counters.cache, now);
    let has_leader = !evidence.is_stale;
    if has_leader {
        counters.leader_seen_at = Some(Instant::now());
    }
    // An election must not interrupt the series, or the timers of Prometheus's alerts would start again.
    evidence.is_stale = counters
        .leader_seen_at
        .is_none_or(|at| at.elapsed() >= ELECTION_GRACE_PERIOD);
    swarm::ManagerMetrics {
        issues: assess(state, &evidence).issues,
        is_leader: is_leader(source, manager),
        has_leader,
        is_current: !evidence.is_stale,
        evidence,
        log: manager.log_stats(),
    }
}

/// Collects the statistics of this node's task containers, and of the host.
pub async fn containers(source: &Collector) -> (Vec<Container>, HostStats) {
    let context = &source.context;
    let mut usage = measure(&source.host_context, Some(context)).await;
    let pids = task_pids(context);
    let now = source.host_context.clock.now_s();
    let (mut host, processes) = blocking(move || {
        let host = kernel_stats::host(now);
        let mounts = mounts();
        let processes = pids.into_iter().filter_map(|(task, pid)| {
            let memory = memory(&mounts, pid).unwrap_or_default();
            Some((task, (kernel_stats::start_time(&host, pid)?, memory)))
        });
        let processes: BTreeMap<String, (i64, MemoryUse)> = processes.collect();
        (host, processes)
    })
    .await;
    host.interfaces = std::mem::take(&mut usage.host.nics);
    let assignments = context.desired.borrow().assignments.clone();
    let statuses = Arc::clone(&context.statuses.borrow());
    let containers = assignments.tasks.values().filter_map(|task| {
        let status = statuses.get(&task.id)?;
        let (started_at, memory) = *processes.get(task.id.as_str())?;
        Some(Container {
            id: format!("/docker/{}", status.container.as_ref()?.container_id),
            name: task.name(&context.node_id),
            image: task.spec.container.image.clone(),
            labels: labels(task, &context.node_id),
            started_at,
            usage: usage.tasks.remove(task.id.as_str())?,
            memory,
        })
    });
    (containers.collect(), host)
}

/// Rebuilds Docker's own labels of the task's container. Any other label may hold a password.
fn labels(task: &TaskAssignment, node_id: &NodeId) -> BTreeMap<String, String> {
    let mut labels: BTreeMap<String, String> = task.spec.container.labels.clone().into_iter().collect();
    labels.retain(|name, _| name.starts_with("com.docker."));
    let system = [
        (label::TASK_ID, task.id.to_string()),
        (label::TASK_NAME, task.name(node_id)),
        (label::NODE_ID, node_id.to_string()),
        (label::SERVICE_ID, task.service_id.to_string()),
        (label::SERVICE_NAME, task.service.name.clone()),
    ];
    labels.extend(system.map(|(name, value)| (name.to_string(), value)));
    labels
}
