//! Groups the published ports that share one list of tasks, and computes the map keys for each port. Skips a
//! port if this version does not know its row algorithm, or if it has too many rows or tasks.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use skep_ebpf_common::{
    Address, MAX_PUBLISHED_BY_HOST, PUBLISHED_V6, PublishedFlags, PublishedKey, TaskFlags, TaskValue,
};

use crate::core::backend_rows::{self, Candidate};
use crate::core::local_addresses::placeholders;
use crate::core::map_contents::{address, flag_if};
use crate::tables::{PublishedEntry, Tables};

/// Why a port could not be published as requested.
#[derive(Debug, Clone, Copy, thiserror::Error)]
pub enum PublishError {
    #[error("row algorithm {0} is not known to this version")]
    Algorithm(u32),
    #[error("2^{0} rows are outside of 2^4 to 2^14")]
    Rows(u8),
    #[error("a service can have {} tasks at most", backend_rows::MAX_TASKS)]
    TooManyTasks,
    #[error("the port table is full")]
    PortTableFull,
    #[error("the backend table is full: {0} of the service's tasks get connections")]
    TaskTableFull(usize),
}

/// A published port, with one of its keys in the map `PUBLISHED`.
pub type KeyedPort<'a> = (PublishedKey, &'a PublishedEntry);

/// The inputs from which a load-balancing table's rows are computed. Rows refer to tasks by index, so both
/// address families can share one table.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RowInputs {
    pub candidates: Vec<Candidate>,
    pub seed: u64,
    pub rows_log2: u8,
}

/// The ports of one service in one address family.
#[derive(Debug)]
pub struct Group<'a> {
    pub ports: Vec<KeyedPort<'a>>,
    /// The list for `TASKS`. [`groups`] fills in only the current tasks.
    pub tasks: Vec<TaskValue>,
    /// See `PublishedValue::version`.
    pub version: u32,
    pub ranked: RowInputs,
}

/// Groups all ports by service and address family. Ports that cannot be published are added to `refused`.
pub fn groups<'a>(tables: &'a Tables, refused: &mut Vec<(u16, String)>) -> Vec<Group<'a>> {
    let mut ports = keyed_ports(tables);
    let mut host_ports = 0;
    ports.retain(|(_, entry)| {
        let is_host_port = entry.flags.contains(PublishedFlags::HOST);
        host_ports += u32::from(is_host_port);
        let checked = if is_host_port && host_ports > MAX_PUBLISHED_BY_HOST {
            Err(PublishError::PortTableFull)
        } else {
            check(entry)
        };
        if let Err(error) = checked {
            refused.push((entry.published_port, error.to_string()));
        }
        checked.is_ok()
    });
    let is_shared = |(_, first): &KeyedPort, (_, other): &KeyedPort| {
        Arc::ptr_eq(&first.tasks, &other.tasks)
            && (first.seed, first.rows_log2) == (other.seed, other.rows_log2)
    };
    ports.chunk_by(is_shared).filter_map(group).collect()
}

fn group<'a>(ports: &[KeyedPort<'a>]) -> Option<Group<'a>> {
    let (_, entry) = ports.first()?;
    let tasks = entry.tasks.iter().map(|task| TaskValue {
        task_hash: task.task_hash,
        address: address(task.address),
        node: task.node,
        flags: flag_if(task.draining, TaskFlags::DRAINING),
        since: 0,
        until: TaskValue::CURRENT,
    });
    let mut tasks: Vec<TaskValue> = tasks.collect();
    tasks.sort_unstable();
    tasks.dedup_by_key(|task| task.task_hash);
    let ranked = RowInputs {
        candidates: tasks.iter().map(Candidate::from).collect(),
        seed: entry.seed,
        rows_log2: entry.rows_log2,
    };
    Some(Group {
        ports: ports.to_vec(),
        tasks,
        version: 0,
        ranked,
    })
}

/// All ports with their map keys, for both address families.
fn keyed_ports(tables: &Tables) -> Vec<KeyedPort<'_>> {
    let placeholders = placeholders(&tables.floating_ips);
    let v4 = tables
        .published
        .iter()
        .flat_map(|entry| keyed_v4(entry, &placeholders));
    let v6 = tables.published_v6.iter().map(|entry| {
        let key = PublishedKey {
            address: entry.floating_ip.map_or_else(Address::default, address),
            protocol: u16::from(entry.protocol.number()) | PUBLISHED_V6,
            port_be: entry.published_port.to_be(),
        };
        (key, entry)
    });
    v4.chain(v6).collect()
}

/// Returns the port with each of its IPv4 map keys. A port on a dedicated floating IP has two keys. Outside
/// clients use the address itself, and the nodes' own sockets use its placeholder.
fn keyed_v4<'a>(
    entry: &'a PublishedEntry,
    placeholders: &BTreeMap<IpAddr, Ipv4Addr>,
) -> impl Iterator<Item = KeyedPort<'a>> + use<'a> {
    let addresses = match entry.floating_ip {
        None => [Some(Address::default()), None],
        Some(ip) => [
            ip.is_ipv4().then(|| address(ip)),
            placeholders.get(&ip).map(|ip| address(IpAddr::V4(*ip))),
        ],
    };
    addresses.into_iter().flatten().map(move |address| {
        let key = PublishedKey {
            address,
            protocol: u16::from(entry.protocol.number()),
            port_be: entry.published_port.to_be(),
        };
        (key, entry)
    })
}

fn check(entry: &PublishedEntry) -> Result<(), PublishError> {
    if entry.algorithm != backend_rows::ALGORITHM {
        return Err(PublishError::Algorithm(entry.algorithm));
    }
    if !backend_rows::ROWS_LOG2.contains(&entry.rows_log2) {
        return Err(PublishError::Rows(entry.rows_log2));
    }
    if entry.tasks.len() > backend_rows::MAX_TASKS {
        return Err(PublishError::TooManyTasks);
    }
    Ok(())
}
