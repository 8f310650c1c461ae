//! Builds the data plane's entries for published ports, taking `skep.ingress.mode` into account. Ended tasks
//! get no connections. Tasks on dead nodes stay in the entries, because the eBPF programs skip dead nodes.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use skep_ebpf_loader::{COLUMNS, PublishedEntry, PublishedFlags, PublishedTask, Tables};
use skep_model::{
    Address, Assignments, IngressMode, PortConfig, PublishMode, PublishedServiceAssignment, v4, v6,
};

use crate::access::core::allow_lists;
use crate::core::ports::{Port, protocol_of};
use crate::peers::core::ended_tasks::task_hash;
use crate::peers::core::health::{EngineOutage, NodeHealth};

#[derive(Debug, Clone, Copy)]
pub struct MeshInputs<'a> {
    pub assignments: &'a Assignments,
    pub health: &'a NodeHealth,
    /// Ports that another process on this node has bound. The data plane does not serve these ports.
    pub occupied_ports: &'a BTreeSet<Port>,
}

/// Adds the published ports to `tables`. Adds a message to `problems` for each port that is left out.
pub fn add_entries(inputs: &MeshInputs<'_>, tables: &mut Tables, problems: &mut Vec<String>) {
    for published in inputs.assignments.published.values() {
        add_published_ports(inputs, published, tables, problems);
    }
}

/// Adds the ports of one service. All these ports share one list of tasks and one list of allowed clients.
fn add_published_ports(
    inputs: &MeshInputs<'_>,
    published: &PublishedServiceAssignment,
    tables: &mut Tables,
    problems: &mut Vec<String>,
) {
    let name = &published.service_name;
    let Ok(rows_log2) = u8::try_from(published.rows.rows_log2) else {
        let problem = format!("service {name}: 2^{} rows are too many", published.rows.rows_log2);
        problems.push(problem);
        return;
    };
    let tasks_v4 = published_tasks(inputs, published, |addresses| v4(addresses).map(Into::into));
    // `tasks_v6` is needed only if the service accepts IPv6 clients, but `tasks_v4` is always needed. Even a
    // port that is published on an IPv6 address needs an IPv4 entry, because the node's own processes connect
    // over IPv4.
    let tasks_v6 = published
        .has_ipv6
        .then(|| published_tasks(inputs, published, |addresses| v6(addresses).map(Into::into)));
    let allowed = allow_lists::networks(&published.allowed);
    let ports = published.ports.iter();
    for port in ports.filter(|port| port.publish_mode == PublishMode::Ingress) {
        let (port, target_port) = match validate_port(port) {
            Ok(numbers) => numbers,
            Err(problem) => {
                problems.push(format!("service {name}: {problem}"));
                continue;
            }
        };
        if published.floating_ip.is_none() && inputs.occupied_ports.contains(&port) {
            continue;
        }
        let entry = |tasks: &Arc<[PublishedTask]>| PublishedEntry {
            protocol: port.protocol,
            published_port: port.number,
            target_port,
            seed: published.rows.seed,
            rows_log2,
            algorithm: published.rows.algorithm,
            ingress_vni: published.ingress_vni,
            flags: flags(published),
            floating_ip: published.floating_ip.map(|address| address.ip()),
            allowed: allowed.clone(),
            tasks: tasks.clone(),
        };
        tables.published.push(entry(&tasks_v4));
        tables.published_v6.extend(tasks_v6.as_ref().map(entry));
    }
}

/// Validates a port's configuration, and returns the published port and the target port.
fn validate_port(port: &PortConfig) -> Result<(Port, u16), String> {
    let protocol = protocol_of(port.protocol).ok_or_else(|| {
        format!(
            "port {} uses a protocol that is not supported",
            port.published_port
        )
    })?;
    let checked = |port: u32| {
        let number = u16::try_from(port).ok().filter(|&number| number != 0);
        number.ok_or_else(|| format!("{port} is not a port number"))
    };
    let number = checked(port.published_port)?;
    Ok((Port { protocol, number }, checked(port.target_port)?))
}

/// The tasks that get the service's connections. `pick` chooses a task's address of one family.
fn published_tasks(
    inputs: &MeshInputs<'_>,
    published: &PublishedServiceAssignment,
    pick: impl Fn(&[Address]) -> Option<IpAddr>,
) -> Arc<[PublishedTask]> {
    let eligible = published.tasks.iter().filter(|task| {
        !inputs.health.is_withdrawn(task.node_index, &task.task_id)
            && (published.mode() != IngressMode::Local || task.node_index == inputs.health.self_index)
    });
    let serving = eligible
        .clone()
        .filter(|task| !task.draining && inputs.health.is_alive(task.node_index));
    let outage = EngineOutage::among(serving.map(|task| task.is_engine_down));
    let tasks = eligible.filter_map(|task| {
        Some(PublishedTask {
            task_hash: task_hash(&task.task_id),
            address: pick(&task.addresses)?,
            node: task.node_index,
            draining: task.draining || task.is_engine_down && outage.avoids_affected(),
        })
    });
    let mut tasks: Vec<PublishedTask> = tasks.collect();
    demote_lost_tasks(&mut tasks, inputs.health);
    tasks.into()
}

/// Ranks the tasks of dead and unreachable nodes last, if those nodes could fill a whole row. The eBPF
/// programs choose only within a flow's row, and would find no task in that one.
fn demote_lost_tasks(tasks: &mut [PublishedTask], health: &NodeHealth) {
    let is_lost = |task: &PublishedTask| !health.is_host_up(task.node);
    let serving = tasks.iter().filter(|task| !task.draining);
    let lost = serving.clone().filter(|task| is_lost(task));
    let nodes: BTreeSet<u32> = lost.map(|task| task.node).collect();
    if nodes.len() >= COLUMNS && !serving.clone().all(is_lost) {
        for task in tasks {
            task.draining |= is_lost(task);
        }
    }
}

/// The data plane's flags for the service's ports.
fn flags(service: &PublishedServiceAssignment) -> PublishedFlags {
    let mut flags = match service.mode() {
        IngressMode::Mesh | IngressMode::Local => PublishedFlags::empty(),
        IngressMode::Dsr => PublishedFlags::DSR,
    };
    flags.set(PublishedFlags::BY_CLIENT, service.client_affinity);
    flags
}

/// Makes the ports in mode `dsr` reply through the entry node.
pub fn suspend_dsr(tables: &mut Tables) {
    for entry in tables.published.iter_mut().chain(&mut tables.published_v6) {
        entry.flags.remove(PublishedFlags::DSR);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_tasks_rank_last_only_if_they_could_fill_a_row() {
        let demoted = |nodes: &[u32], dead: &[u32], unreachable: &[u32]| -> Vec<u32> {
            let mut health = NodeHealth {
                alive: dead.iter().map(|node| (*node, false)).collect(),
                ..NodeHealth::default()
            };
            health.add_unreachable(&unreachable.iter().copied().collect());
            let task = |node: &u32| PublishedTask {
                task_hash: u64::from(*node),
                address: IpAddr::from([10, 0, 0, 1]),
                node: *node,
                draining: false,
            };
            let mut tasks: Vec<PublishedTask> = nodes.iter().map(task).collect();
            demote_lost_tasks(&mut tasks, &health);
            tasks.retain(|task| task.draining);
            tasks.iter().map(|task| task.node).collect()
        };
        assert_eq!(demoted(&[1, 2, 3, 4, 5], &[2, 3], &[4, 5]), [2, 3, 4, 5]);
        assert_eq!(demoted(&[1, 2, 3, 4, 5], &[2, 3], &[4]), [0_u32; 0]);
        assert_eq!(demoted(&[2, 3, 4, 5], &[], &[2, 3, 4, 5]), [0_u32; 0]);
    }
}
