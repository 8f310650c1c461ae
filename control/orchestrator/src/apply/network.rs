//! Creates and removes networks, with their subnets, gateways, IP ranges and VNIs. `ipam.rs` finds free
//! subnets. Returns the errors "Pool overlaps with other one" and "network ... is in use by".
//!
//! A new network is refused unless its subnets and VNI can be allocated immediately.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use skep_model::*;

use super::context::{ApplyContext, ApplyResult};
use super::task;
use crate::errors::{duplicate, failed_precondition, invalid, not_found, refuse};
use crate::gateway::is_gateway_task;
use crate::ipam::{self, Family};
use crate::network::policy;
use crate::state::*;
use crate::subnet_cache::parsed_subnets;

pub fn create(state: &mut ClusterState, at: ApplyContext, c: &CreateNetwork) -> ApplyResult {
    let name = &c.spec.name;
    if state.networks.contains_key(&c.id) {
        return Err(duplicate("network", &c.id));
    }
    if state.network_named(name).is_some() {
        return Err(duplicate("network with name", name));
    }
    if let Some(present) = state.ingress().filter(|_| c.spec.ingress) {
        return Err(refuse(
            Code::AlreadyExists,
            format!("ingress network ({}) is already present", present.id),
        ));
    }
    policy::check_network(&c.spec)?;
    let (ipam, vni) = if c.spec.is_node_local() {
        (Vec::new(), 0)
    } else {
        state.subnet_cache = ipam::ranges_to_avoid(state);
        (
            allocate_subnets(state, at, &c.spec)?,
            allocate_vni(state, &c.spec)?,
        )
    };
    for subnet in ipam.iter().filter_map(|config| config.subnet.parse().ok()) {
        state.quarantined.remove(&(NetworkId::new(), subnet));
    }
    let network = Network {
        id: c.id.clone(),
        meta: at.new_meta(),
        spec: c.spec.clone(),
        vni,
        ipam,
    };
    state.networks.insert(c.id.clone(), Arc::new(network));
    Ok(Applied::default())
}

pub fn isolate(state: &mut ClusterState, at: ApplyContext, c: &IsolateNetwork) -> ApplyResult {
    let old = state
        .networks
        .get(&c.id)
        .ok_or_else(|| not_found("network", &c.id))?;
    let mut network = Network::clone(old);
    skep_model::policy::set_isolation(&mut network.spec.labels, c.isolation.as_ref());
    policy::check_network(&network.spec)?;
    at.touch(&mut network.meta);
    state.networks.insert(c.id.clone(), Arc::new(network));
    Ok(Applied::default())
}

pub fn make_attachable(state: &mut ClusterState, at: ApplyContext, c: &MakeAttachable) -> ApplyResult {
    let old = state
        .networks
        .get(&c.id)
        .ok_or_else(|| not_found("network", &c.id))?;
    if old.spec.ingress {
        return Err(invalid("ingress network cannot be attachable"));
    }
    let mut network = Network::clone(old);
    network.spec.attachable = true;
    at.touch(&mut network.meta);
    state.networks.insert(c.id.clone(), Arc::new(network));
    Ok(Applied::default())
}

/// Returns the VNI that the spec requests, or else allocates the next free VNI.
fn allocate_vni(state: &mut ClusterState, spec: &NetworkSpec) -> Result<u32, Rejection> {
    if let Some(vni) = requested_vni(spec)? {
        return match state.networks.by(By::Vni, &vni.to_string()).next() {
            Some(other) => {
                let name = &other.spec.name;
                let text = format!("failed to obtain vxlan id {vni}: network {name} has it");
                Err(failed_precondition(text))
            }
            None => Ok(vni),
        };
    }
    let vni =
        ipam::next_vni(state).ok_or_else(|| failed_precondition("no VNI is left for another network"))?;
    state.last_vni = vni;
    Ok(vni)
}

/// Returns the first VNI listed in the driver option [`VNI_OPTION`]. Swarm uses one VNI per subnet, but Skep
/// uses one per network.
///
/// # Errors
/// An entry of the list is not a valid VNI.
pub fn requested_vni(spec: &NetworkSpec) -> Result<Option<u32>, Rejection> {
    let Some(list) = spec.options.get(VNI_OPTION) else {
        return Ok(None);
    };
    let parse_vni = |text: &str| match text.trim().parse() {
        Ok(vni) if ipam::VNIS.contains(&vni) => Ok(vni),
        _ => Err(invalid(format!(
            "invalid vxlan id value {text:?} passed: it must be from {} to {}",
            ipam::VNIS.start(),
            ipam::VNIS.end()
        ))),
    };
    let all: Vec<u32> = list.split(',').map(parse_vni).collect::<Result<_, _>>()?;
    Ok(all.first().copied())
}

/// Whether the network has IPv6. Unlike in Docker, listing an IPv6 subnet is enough to enable IPv6, because
/// stack files have no other way to do so.
pub fn has_ipv6(spec: &NetworkSpec) -> bool {
    spec.ipv6 || spec.subnets().iter().any(IpamConfig::is_ipv6)
}

/// Checks the requested subnets and gives them gateways. An address family without a requested subnet gets
/// the next free subnet, and so does a subnet of which only the size is given.
fn allocate_subnets(
    state: &ClusterState,
    at: ApplyContext,
    spec: &NetworkSpec,
) -> Result<Vec<IpamConfig>, Rejection> {
    let mut taken: Vec<IpamConfig> = Vec::new();
    for family in Family::ALL {
        if family == Family::V6 && !has_ipv6(spec) {
            continue;
        }
        let unspecified = IpamConfig::default();
        let mut requested: Vec<&IpamConfig> =
            spec.subnets().iter().filter(|c| family_of(c) == family).collect();
        if requested.is_empty() {
            requested.push(&unspecified);
        }
        let has_several = requested.len() > 1;
        for config in requested {
            let subnet = match (config.subnet.as_str(), config.requested_size()) {
                ("", _) if has_several => {
                    return Err(invalid("a network with several subnets must name each of them"));
                }
                ("", _) => next_subnet(state, at, family, 0, &[])?,
                (_, Some(size)) => next_subnet(state, at, family, size, &siblings(spec, &taken))?,
                (_, None) => requested_subnet(state, config, &taken)?,
            };
            taken.push(IpamConfig {
                subnet: subnet.to_string(),
                range: parse_ip_range(config, &subnet)?,
                gateway: resolve_gateway(config, &subnet)?.to_string(),
                reserved: validate_aux_addresses(config, &subnet)?,
            });
        }
    }
    Ok(taken)
}

fn family_of(config: &IpamConfig) -> Family {
    if config.is_ipv6() { Family::V6 } else { Family::V4 }
}

/// The subnets that a new network names, and those that it has got so far.
fn siblings(spec: &NetworkSpec, taken: &[IpamConfig]) -> Vec<IpNet> {
    let named = spec.subnets().iter().filter(|c| c.requested_size().is_none());
    named.chain(taken).filter_map(|c| c.subnet.parse().ok()).collect()
}

fn next_subnet(
    state: &ClusterState,
    at: ApplyContext,
    family: Family,
    size: u8,
    siblings: &[IpNet],
) -> Result<IpNet, Rejection> {
    ipam::next_subnet(state, at.now, family, size, siblings).ok_or_else(|| {
        failed_precondition(format!(
            "could not find an available, non-overlapping {} address pool among the defaults to assign to the network",
            family.name()
        ))
    })
}

fn requested_subnet(
    state: &ClusterState,
    config: &IpamConfig,
    taken: &[IpamConfig],
) -> Result<IpNet, Rejection> {
    let subnet = match config.subnet.parse::<IpNet>() {
        Ok(subnet) => subnet.trunc(),
        Err(_) => return Err(invalid(format!("invalid subnet {}: not a CIDR", config.subnet))),
    };
    let others = ipam::subnets(state);
    let same_network = taken
        .iter()
        .filter_map(|c| Some((c.subnet.parse().ok()?, "itself")));
    if let Some((other, name)) = others
        .into_iter()
        .chain(same_network)
        .find(|(o, _)| ipam::overlap(o, &subnet))
    {
        return Err(invalid(format!(
            "invalid pool request: Pool overlaps with other one on this address space: {subnet} overlaps {other} of network {name}"
        )));
    }
    if let Some((inside, node)) = ipam::node_addresses(state).find(|(a, _)| subnet.contains(a)) {
        return Err(invalid(format!(
            "invalid pool request: {subnet} contains {inside}, the address of node {node}"
        )));
    }
    if let Some(inside) = ipam::floating_ips(state).find(|a| subnet.contains(a)) {
        return Err(invalid(format!(
            "invalid pool request: {subnet} contains {inside}, a floating IP of the swarm"
        )));
    }
    Ok(subnet)
}

fn parse_ip_range(config: &IpamConfig, subnet: &IpNet) -> Result<String, Rejection> {
    if config.range.is_empty() {
        return Ok(String::new());
    }
    match config.range.parse::<IpNet>() {
        Ok(range) if subnet.contains(&range) => Ok(range.trunc().to_string()),
        _ => Err(invalid(format!(
            "invalid ip-range {}: not in subnet {subnet}",
            config.range
        ))),
    }
}

fn resolve_gateway(config: &IpamConfig, subnet: &IpNet) -> Result<IpAddr, Rejection> {
    let requested = config.gateway.parse::<IpAddr>();
    let gateway = if config.gateway.is_empty() {
        ipam::first_host(subnet)
    } else {
        requested.ok().filter(|gateway| ipam::is_host(subnet, *gateway))
    };
    gateway.ok_or_else(|| {
        invalid(format!(
            "invalid gateway {}: not an address of subnet {subnet}",
            config.gateway
        ))
    })
}

fn validate_aux_addresses(
    config: &IpamConfig,
    subnet: &IpNet,
) -> Result<BTreeMap<String, String>, Rejection> {
    for (name, text) in &config.reserved {
        if !text.parse::<IpAddr>().is_ok_and(|a| subnet.contains(&a)) {
            return Err(invalid(format!(
                "invalid auxiliary address {name}: parent subnet {subnet} doesn't contain this address"
            )));
        }
    }
    Ok(config.reserved.clone())
}

/// Removes a network. Tasks that are shutting down do not block the removal, because `stack rm` does not wait
/// for them (swarmkit manager/controlapi/network.go). The gateway does not block the removal either, because
/// it joins networks automatically.
pub fn remove(state: &mut ClusterState, at: ApplyContext, c: &RemoveNetwork) -> ApplyResult {
    let network = state
        .networks
        .get(&c.id)
        .cloned()
        .ok_or_else(|| not_found("network", &c.id))?;
    for service in state.services.values() {
        if network.spec.ingress && uses_ingress(&service.ports) {
            return Err(failed_precondition(format!(
                "ingress network cannot be removed because service {} depends on it",
                service.id
            )));
        }
        if networks_of(&service.spec).iter().any(|n| n.target == c.id) {
            return Err(in_use(&c.id, "service", &service.id));
        }
    }
    let user = state
        .tasks
        .by(By::Network, &c.id)
        .filter(|task| !is_gateway_task(task))
        .find(|t| should_run(t) && !has_ended(t));
    if let Some(task) = user {
        return Err(in_use(&c.id, "task", &task.id));
    }
    if let Some(a) = state.attachments.values().find(|a| a.network.network_id == c.id) {
        return Err(in_use(&c.id, "task", &a.id));
    }
    task::disconnect_gateway(state, at, &c.id);
    state.networks.remove(&c.id);
    state.quarantined.remove_network(&c.id);
    for subnet in parsed_subnets(&network) {
        state
            .quarantined
            .insert((NetworkId::new(), subnet), Quarantine::free(at.now));
    }
    Ok(Applied::default())
}

fn in_use(network_id: &NetworkId, kind: &str, user_id: &str) -> Rejection {
    failed_precondition(format!("network {network_id} is in use by {kind} {user_id}"))
}
