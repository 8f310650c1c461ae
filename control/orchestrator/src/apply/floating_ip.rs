//! Adds, updates, removes and moves floating IPs, and limits their number. A new address must not belong to a
//! node or to a network's subnet. An address cannot be removed while a service uses it. This module refuses
//! invalid values of `skep.ingress.allow`, and refuses `skep.ingress.mode=dsr` if the network drops DSR
//! packets.
//!
//! The planner ranks the nodes for each address. A ranking is dropped if the address has changed since the
//! plan was made.

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use skep_model::*;

use super::context::{ApplyContext, ApplyResult};
use crate::errors::{duplicate, failed_precondition, invalid, not_found};
use crate::floating_ip::{self, ADDRESS_LABEL, MODE_LABEL, ServiceIndex, address_of, mode_of};
use crate::ipam;
use crate::network::allow_list;
use crate::state::{ClusterState, node_name};

/// The max number of floating IPs. There is a limit because every node keeps a table of all floating IPs, and
/// must renew a lease for each address that it holds.
const MAX_ADDRESSES: usize = 256;
/// The first epoch after a recovery is the swarm's generation times this number. The generation is at least
/// the time in seconds, so that epoch exceeds all epochs of the lost managers.
const EPOCHS_PER_GENERATION: u64 = 1_000_000;

/// Adds a floating IP. No node may hold the address until the leader's next plan ranks the nodes.
pub fn create(state: &mut ClusterState, at: ApplyContext, c: &CreateFloatingIp) -> ApplyResult {
    let address = validate_address(state, &c.spec)?;
    if c.id.is_empty() || state.floating_ips.contains_key(&c.id) {
        return Err(duplicate("floating IP", &c.id));
    }
    if state.floating_ips.len() >= MAX_ADDRESSES {
        return Err(failed_precondition(format!(
            "the swarm has {MAX_ADDRESSES} floating IPs, which is the limit"
        )));
    }
    state.last_floating_ip_index += 1;
    let record = FloatingIp {
        id: c.id.clone(),
        meta: at.new_meta(),
        spec: FloatingIpSpec {
            address: address.to_string(),
            ..c.spec.clone()
        },
        index: state.last_floating_ip_index,
        ..Default::default()
    };
    state.floating_ips.insert(c.id.clone(), Arc::new(record));
    Ok(Applied {
        address: Some(address.into()),
        ..Default::default()
    })
}

fn validate_address(state: &ClusterState, spec: &FloatingIpSpec) -> Result<IpNet, Rejection> {
    let text = &spec.address;
    let net: IpNet = text
        .parse()
        .map_err(|_| invalid(format!("invalid floating IP '{text}'")))?;
    let address = net.addr();
    if state.floating_ip(address).is_some() {
        return Err(duplicate("floating IP", &address.to_string()));
    }
    if let Some(node) = state.nodes.values().find(|n| has_address(n, address)) {
        let name = node_name(node);
        return Err(invalid(format!("{address} is the address of node {name}")));
    }
    if let Some((subnet, name)) = ipam::subnets(state)
        .into_iter()
        .find(|(s, _)| s.contains(&address))
    {
        return Err(invalid(format!(
            "{address} is in {subnet}, a subnet of network {name}: clients could not reach it"
        )));
    }
    check_minority(state, spec, &address.to_string())?;
    Ok(net)
}

fn check_minority(state: &ClusterState, spec: &FloatingIpSpec, address: &str) -> Result<(), Rejection> {
    if spec.allow_minority
        && let Some(node) = floating_ip::node_with_hook(state, spec)
    {
        return Err(invalid(format!(
            "{address} cannot have --allow-minority: node {} has a floating IP hook, and in a cloud no probe shows whether another node holds the address",
            node_name(node)
        )));
    }
    Ok(())
}

pub fn update_options(state: &mut ClusterState, at: ApplyContext, c: &UpdateFloatingIp) -> ApplyResult {
    let mut record = Arc::unwrap_or_clone(find(state, &c.id)?);
    let address = floating_ip::format_ip(&record);
    if let Some(allow_minority) = c.allow_minority {
        record.spec.allow_minority = allow_minority;
        check_minority(state, &record.spec, &address)?;
    }
    if c.end_recovery && record.is_recovered {
        if !record.stale_nodes.is_empty() {
            return Err(failed_precondition(format!(
                "the recovery of {address} cannot end yet: remove the lost nodes with 'docker node rm', and wait until a minute has passed since the recovery"
            )));
        }
        record.is_recovered = false;
        record.epoch = record.epoch.saturating_add(1);
    }
    at.touch(&mut record.meta);
    state.floating_ips.insert(c.id.clone(), Arc::new(record));
    Ok(Applied::default())
}

fn has_address(node: &Node, address: IpAddr) -> bool {
    let node_addresses = [&node.address, &node.data_path_address];
    node_addresses.iter().any(|text| text.parse() == Ok(address))
}

pub fn remove(state: &mut ClusterState, at: ApplyContext, c: &RemoveFloatingIp) -> ApplyResult {
    let address = find(state, &c.id)?;
    let services = ServiceIndex::new(state);
    let users: Vec<&str> = services
        .dedicated_services(&address)
        .iter()
        .map(|s| s.spec.name.as_str())
        .collect();
    if !users.is_empty() {
        let kind = if users.len() == 1 { "service" } else { "services" };
        return Err(failed_precondition(format!(
            "floating IP {} is in use by {kind} {} (label {ADDRESS_LABEL})",
            floating_ip::format_ip(&address),
            users.join(", ")
        )));
    }
    state.floating_ips.remove(&c.id);
    super::node_claims::settle_addresses(state, at, |node| !node.address_conflict.is_empty());
    Ok(Applied::default())
}

fn find(state: &ClusterState, id: &FloatingIpId) -> Result<Arc<FloatingIp>, Rejection> {
    let found = state.floating_ips.get(id).cloned();
    found.ok_or_else(|| not_found("floating IP", id))
}

pub fn rank(state: &mut ClusterState, at: ApplyContext, c: &RankFloatingIps) -> ApplyResult {
    for rank in &c.ranks {
        let Some(record) = state.floating_ips.get_mut(&rank.id) else {
            continue;
        };
        if record.epoch != rank.epoch || !floating_ip::is_changed_by(record, rank) {
            continue;
        }
        let record = Arc::make_mut(record);
        if rank.owners.first() != Some(&record.moved_to) {
            record.moved_to = 0;
        }
        record.owners.clone_from(&rank.owners);
        record.observers.clone_from(&rank.observers);
        record.stale_nodes.clone_from(&rank.stale_nodes);
        record.epoch += 1;
        at.touch(&mut record.meta);
    }
    Ok(Applied::default())
}

/// Marks the observers of all addresses as stale after `--force-new-cluster` or a restore. The manager counts
/// too, because the host that it replaces may still run.
pub fn on_state_restored(state: &mut ClusterState, at: ApplyContext, manager: &NodeId) {
    let generation = state.cluster.as_ref().map_or(0, |cluster| cluster.generation);
    let manager = state.nodes.get(manager).map(|node| node.index);
    let ids: Vec<FloatingIpId> = state.floating_ips.values().map(|a| a.id.clone()).collect();
    for id in &ids {
        update(state, at, id, |record| {
            record
                .stale_nodes
                .extend(record.observers.iter().copied().chain(manager));
            record.stale_nodes.sort_unstable();
            record.stale_nodes.dedup();
            record.is_recovered = true;
            // Surviving nodes ignore an epoch that is lower than theirs, and the state may be old.
            record.epoch = record.epoch.max(generation.saturating_mul(EPOCHS_PER_GENERATION));
        });
    }
}

/// Records that a worker has a session with the current managers, and so is not stale.
pub fn on_worker_connected(state: &mut ClusterState, at: ApplyContext, node: u32) {
    let affected = state
        .floating_ips
        .values()
        .filter(|a| a.stale_nodes.contains(&node));
    let ids: Vec<FloatingIpId> = affected.map(|a| a.id.clone()).collect();
    for id in &ids {
        update(state, at, id, |record| {
            record.stale_nodes.retain(|stale| *stale != node)
        });
    }
}

/// Changes an address's lists of nodes, and starts a new epoch.
fn update(
    state: &mut ClusterState,
    at: ApplyContext,
    id: &FloatingIpId,
    change: impl FnOnce(&mut FloatingIp),
) {
    if let Some(record) = state.floating_ips.get_mut(id) {
        let record = Arc::make_mut(record);
        change(record);
        record.epoch = record.epoch.saturating_add(1);
        at.touch(&mut record.meta);
    }
}

pub fn move_to(state: &mut ClusterState, at: ApplyContext, c: &MoveFloatingIp) -> ApplyResult {
    let record = find(state, &c.id)?;
    let node = state
        .nodes
        .get(&c.node_id)
        .ok_or_else(|| not_found("node", &c.node_id))?;
    if let Some(reason) = floating_ip::refusal_reason(state, &record, node) {
        return Err(failed_precondition(format!(
            "floating IP {} cannot move to node {}: {reason}",
            floating_ip::format_ip(&record),
            node_name(node)
        )));
    }
    let first = node.index;
    let mut record = FloatingIp::clone(&record);
    record.moved_to = first;
    if record.owners.first() != Some(&first) {
        record.owners.retain(|owner| *owner != first);
        record.owners.insert(0, first);
        record.owners.truncate(floating_ip::MAX_OWNERS);
        record.epoch += 1;
    }
    at.touch(&mut record.meta);
    state.floating_ips.insert(c.id.clone(), Arc::new(record));
    Ok(Applied::default())
}

/// Refuses `skep.ingress.*` labels that the swarm cannot honour. Accepts a setting if the previous spec
/// (`old`) already had it.
pub fn check_labels(
    state: &ClusterState,
    spec: &ServiceSpec,
    old: Option<&ServiceSpec>,
) -> Result<(), Rejection> {
    allow_list::check_service(state, spec)?;
    let requested = address_of(spec).unwrap_or(None);
    if let Some(address) = requested
        && state.floating_ip(address).is_none()
    {
        return Err(invalid(format!(
            "floating IP {address} (label {ADDRESS_LABEL}) is not known: add it with 'skep floating-ip add {address}/PREFIX'"
        )));
    }
    crate::network::container_routers::check_service(state, spec, old)?;
    let was_dsr = old.is_some_and(|old| mode_of(old) == Ok(IngressMode::Dsr));
    if mode_of(spec) == Ok(IngressMode::Dsr)
        && !was_dsr
        && let Some(reason) = floating_ip::dsr_failure(state)
    {
        return Err(failed_precondition(format!(
            "{MODE_LABEL}=dsr does not work in this swarm: {reason}; use mesh"
        )));
    }
    Ok(())
}
