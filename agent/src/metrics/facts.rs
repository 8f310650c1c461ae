//! Collects the values of the metrics from the other parts of the agent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_control::manager::Manager;
use skep_dns::Outcome;
use skep_swarm::core::gateway::gateway;
use skep_swarm::core::state::ClusterState;
use skep_swarm::model::TaskItem;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::core::cadvisor::Container;
use super::core::exporter::Host;
use super::core::swarm::Life;
use super::core::{node, swarm};
use super::{Counters, Source, io};
use crate::certificates::core::names::title;
use crate::certificates::core::stock::{Stock, stock};
use crate::core::causes::chain;
use crate::io::docker::create::label;
use crate::measure::io::{MemoryUse, interfaces, memory, mounts};
use crate::measure::{measure, processes};
use crate::network::core::links::{TUNNEL_NAME, VXLAN_NAME};

/// Longer than a swarm is without a leader when one dies.
const ELECTION: Duration = Duration::from_secs(10);

/// Of a task that panicked, the panic goes on.
async fn read<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let done = spawn_blocking(work).await;
    done.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
}

pub async fn node(source: &Source) -> node::Facts {
    let view = &source.view;
    let measure = measure(&source.common, Some(view)).await;
    let (process, interfaces) = read(|| (io::process(), interfaces())).await;
    let mut facts = node::Facts {
        measure,
        process,
        overlay: [VXLAN_NAME, TUNNEL_NAME].map(|name| interfaces.get(name).copied()),
        certificate: source.identity.borrow().names().map(|names| Life {
            begin: names.issued,
            end: names.not_after,
        }),
        ..node::Facts::default()
    };
    let network = view.network.borrow().clone();
    if let Some(network) = network {
        facts.flows = match network.flow_usage().await {
            Ok(usage) => Some(usage),
            Err(error) => {
                tracing::debug!(error = %chain(&error), "the flows were not counted");
                None
            }
        };
        let counts = network.dns_counts();
        facts.dns_queries = Outcome::ALL
            .map(|outcome| (outcome.name(), counts.of(outcome)))
            .to_vec();
        let items = view.desired.borrow().items.clone();
        let own = items.swarm.as_ref().map(|swarm| swarm.self_index);
        let held = network.held().borrow().clone();
        let addresses = items.ingress_addresses.values().filter_map(|item| {
            let held = held.get(&item.index).filter(|held| held.holder == own)?;
            Some((item.address.ip().to_string(), held.since_unix_ms))
        });
        facts.held = addresses.collect();
    }
    facts
}

pub fn leads(source: &Source, manager: &Manager) -> bool {
    let leader = manager.leader();
    let leader = leader.borrow();
    leader
        .as_ref()
        .is_some_and(|leader| leader.node_id == source.view.node_id)
}

pub fn swarm(
    source: &Source,
    manager: &Manager,
    state: &ClusterState,
    counters: &mut Counters,
) -> swarm::Facts {
    let managers = state.nodes.values().map(|node| node.raft_id);
    let has_leader = manager.leader().borrow().is_some();
    if has_leader {
        counters.led_at = Some(Instant::now());
    }
    swarm::Facts {
        answering: managers.filter(|id| *id != 0 && manager.reachable(*id)).collect(),
        is_leader: leads(source, manager),
        has_leader,
        is_current: counters.led_at.is_some_and(|at| at.elapsed() < ELECTION),
        log: manager.log_figures(),
        certificates: match gateway(state) {
            Some(_) => lives(&stock(state, &mut counters.certificates)),
            None => BTreeMap::new(),
        },
    }
}

fn lives(stock: &Stock) -> BTreeMap<String, Life> {
    let newest = stock.newest().map(|(_, certificate)| {
        let life = Life {
            begin: certificate.not_before,
            end: certificate.not_after,
        };
        (title(&certificate.names), life)
    });
    newest.collect()
}

/// The tasks' containers that run here, and the host.
pub async fn containers(source: &Source) -> (Vec<Container>, Host) {
    let view = &source.view;
    let mut measure = measure(&source.common, Some(view)).await;
    let (pids, now) = (processes(view), source.common.clock.now_s());
    let (mut host, memory) = read(move || {
        let mounts = mounts();
        let memory = pids
            .into_iter()
            .filter_map(|(task, pid)| Some((task, memory(&mounts, pid)?)));
        (io::host(now), memory.collect::<BTreeMap<String, MemoryUse>>())
    })
    .await;
    host.cards = std::mem::take(&mut measure.host.cards);
    let items = view.desired.borrow().items.clone();
    let statuses = Arc::clone(&view.statuses.borrow());
    let containers = items.tasks.values().filter_map(|task| {
        let status = statuses.get(&task.id)?;
        Some(Container {
            id: format!("/docker/{}", status.container.as_ref()?.container_id),
            name: task.name(&view.node_id),
            image: task.spec.container.image.clone(),
            labels: labels(task, &view.node_id),
            started_at: status.timestamp / 1_000_000_000,
            measure: measure.tasks.remove(&task.id)?,
            memory: memory.get(&task.id).copied().unwrap_or_default(),
        })
    });
    (containers.collect(), host)
}

/// As the container has them.
fn labels(task: &TaskItem, node_id: &str) -> BTreeMap<String, String> {
    let mut labels: BTreeMap<String, String> = task.spec.container.labels.clone().into_iter().collect();
    let own = [
        (label::TASK_ID, task.id.clone()),
        (label::TASK_NAME, task.name(node_id)),
        (label::NODE_ID, node_id.to_string()),
        (label::SERVICE_ID, task.service_id.clone()),
        (label::SERVICE_NAME, task.service.name.clone()),
    ];
    labels.extend(own.map(|(name, value)| (name.to_string(), value)));
    labels
}
