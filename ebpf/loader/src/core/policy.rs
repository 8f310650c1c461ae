//! Adds network policy to the contents of the maps. Only networks on which some endpoint has rules get
//! entries, so policy adds no overhead on other networks.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use skep_ebpf_common::{
    Address, EgressKey, EndpointFlags, EndpointKey, EndpointValue, MAX_PORT_RANGES, PolicyFlags, PortRange,
    Ports, PublishedKey, RuleKey, Workload, WorkloadFlags,
};

use crate::core::map_contents::{Contents, address, endpoint_key, flag_if};
use crate::tables::{Policy, PortSet};

/// The entries of `EGRESS_NETWORKS`, by prefix length in bits and key.
pub type EgressNetworks = BTreeMap<(u32, EgressKey), Ports>;

/// The entries that are in the kernel now.
pub struct Actual<'a> {
    pub endpoints: &'a BTreeMap<EndpointKey, EndpointValue>,
    pub workloads: &'a BTreeMap<EndpointKey, Workload>,
    pub rules: &'a BTreeMap<RuleKey, Ports>,
    pub egress_networks: &'a EgressNetworks,
}

/// Adds the policy to `contents`, and returns the contents of `EGRESS_NETWORKS`.
///
/// An endpoint in [`Policy::unknown`] keeps its workload and rules. The tasks of a removed service thus
/// stay confined until they have stopped.
pub fn add(contents: &mut Contents, policy: &Policy, actual: &Actual<'_>) -> EgressNetworks {
    let retained = add_workloads(contents, policy, actual);
    let rules = policy.rules.iter().map(|(key, ports)| (*key, to_ports(ports)));
    let old_rules = actual
        .rules
        .iter()
        .filter(|(key, _)| retained.contains(&key.subject));
    contents.rules = old_rules
        .map(|(key, ports)| (*key, *ports))
        .chain(rules)
        .collect();
    for port in &policy.restricted_ports {
        let key = PublishedKey {
            address: port.floating_ip.map(address).unwrap_or_default(),
            protocol: port.protocol.number().into(),
            port_be: port.port.to_be(),
        };
        let protected = flag_if(port.is_protected, PolicyFlags::PROTECTED);
        let audited =
            PolicyFlags::CONFINED_AUDIT | flag_if(port.audits_protection, PolicyFlags::PROTECTED_AUDIT);
        *contents.restricted_ports.entry(key).or_default() |= PolicyFlags::CONFINED | protected | audited;
    }
    for (protocol, port) in &policy.host_ports {
        let key = PublishedKey {
            address: Address::default(),
            protocol: protocol.number().into(),
            port_be: port.to_be(),
        };
        *contents.restricted_ports.entry(key).or_default() |= PolicyFlags::HOST_MODE_PORT;
    }
    set_flags(contents);
    let mut networks = egress_networks(policy);
    let is_retained = |key: &EgressKey| retained.contains(&key.subject) || retained.contains(&!key.subject);
    networks.extend(
        actual
            .egress_networks
            .iter()
            .filter(|((_, key), _)| is_retained(key)),
    );
    networks
}

/// Fills `contents.workloads`. The endpoints of a removed service keep the entries that they have in the
/// kernel's map. Returns the subjects of the rules that only these endpoints use.
fn add_workloads(contents: &mut Contents, policy: &Policy, actual: &Actual<'_>) -> BTreeSet<u64> {
    let listed = policy.workloads.iter();
    let listed = listed.map(|(&(network, ip), workload)| (endpoint_key(network, ip), *workload));
    let mut workloads: BTreeMap<EndpointKey, Workload> = listed.collect();
    let known: BTreeSet<u64> = workloads.values().flat_map(subjects).collect();
    let mut retained = BTreeSet::new();
    for &(network, ip) in &policy.unknown {
        let key = endpoint_key(network, ip);
        if let Some(workload) = actual.workloads.get(&key)
            && is_same_endpoint(contents, actual, &key)
        {
            workloads.insert(key, *workload);
            retained.extend(subjects(workload));
        }
    }
    let with_policy = workloads
        .iter()
        .filter(|(_, workload)| workload.has(WorkloadFlags::ANY_POLICY));
    let networks: BTreeSet<u32> = with_policy.map(|(key, _)| key.network).collect();
    workloads.retain(|key, _| networks.contains(&key.network) && contents.endpoints.contains_key(key));
    for (key, workload) in &mut workloads {
        workload.flags |= late_flags(contents, actual, key);
    }
    contents.workloads = workloads;
    &retained - &known
}

/// The identities under which a workload's rules are stored.
fn subjects(workload: &Workload) -> [u64; 2] {
    [workload.service, workload.egress_subject()]
}

/// Whether the kernel's map already has this endpoint, with the same kind, node and interface.
fn is_same_endpoint(contents: &Contents, actual: &Actual<'_>, key: &EndpointKey) -> bool {
    let location = |endpoint: &EndpointValue| (endpoint.kind, endpoint.node, endpoint.ifindex);
    let desired = contents.endpoints.get(key).map(location);
    desired.is_some() && desired == actual.endpoints.get(key).map(location)
}

/// Returns the flags of a local container that was already running before policy applied to it.
fn late_flags(contents: &Contents, actual: &Actual<'_>, key: &EndpointKey) -> WorkloadFlags {
    const LATE: WorkloadFlags = WorkloadFlags::TRACKED_LATE.union(WorkloadFlags::UNTRACKED_TCP);
    let local = actual.endpoints.get(key).filter(|endpoint| endpoint.ifindex != 0);
    match local.filter(|_| is_same_endpoint(contents, actual, key)) {
        None => WorkloadFlags::empty(),
        Some(endpoint) if !endpoint.flags.contains(EndpointFlags::POLICY) => LATE,
        Some(_) => actual.workloads.get(key).copied().unwrap_or_default().flags & LATE,
    }
}

/// Marks the endpoints whose packets must be checked.
fn set_flags(contents: &mut Contents) {
    let ports = contents.restricted_ports.values();
    let protected =
        PolicyFlags::from_iter(ports.copied()) & (PolicyFlags::PROTECTED | PolicyFlags::PROTECTED_AUDIT);
    let workloads = &contents.workloads;
    let sender_flags = |network: u32, address: Address| {
        let workload = workloads.get(&EndpointKey { network, address });
        let has = |flags| workload.is_some_and(|workload| workload.has(flags));
        flag_if(has(WorkloadFlags::ANY_POLICY), PolicyFlags::OVERLAY)
            | flag_if(has(WorkloadFlags::EGRESS_RULES), PolicyFlags::EGRESS)
            | flag_if(has(WorkloadFlags::CONFINED), PolicyFlags::CONFINED)
            | flag_if(has(WorkloadFlags::CONFINED_AUDIT), PolicyFlags::CONFINED_AUDIT)
            | protected
    };
    for interface in contents.interfaces.values_mut() {
        interface.policy = sender_flags(interface.network, interface.address);
    }
    for (key, source) in &mut contents.sources {
        source.policy = sender_flags(source.network, key.address);
    }
    for alias in contents.host_aliases.values_mut() {
        let interface = contents.interfaces.get(&alias.ifindex);
        alias.has_egress_rules = interface
            .is_some_and(|interface| interface.policy.contains(PolicyFlags::EGRESS))
            .into();
    }
    for (key, workload) in workloads {
        if workload.has(WorkloadFlags::ANY_POLICY)
            && let Some(endpoint) = contents.endpoints.get_mut(key)
        {
            endpoint.flags |= EndpointFlags::POLICY;
        }
    }
}

/// Converts the networks in egress rules to entries of `EGRESS_NETWORKS`. A lookup finds only the longest
/// matching prefix, so each entry also gets the allowed ports of the larger networks that contain its
/// network. An exclusion ends this inheritance.
fn egress_networks(policy: &Policy) -> EgressNetworks {
    let mut entries = EgressNetworks::new();
    let networks: BTreeSet<&(u64, IpNet)> = policy
        .egress_networks
        .keys()
        .chain(&policy.egress_exclusions)
        .collect();
    // The set is sorted, so each network comes before its subnets.
    let mut ancestors: Vec<(u64, IpNet, PortSet, bool)> = Vec::new();
    for rule in networks {
        let (service, network) = *rule;
        ancestors.retain(|(other, outer, ..)| *other == service && outer.contains(&network));
        let mut ports = policy.egress_networks.get(rule).cloned().unwrap_or_default();
        let mut is_excluded = policy.egress_exclusions.contains(rule);
        if !is_excluded && let Some((_, _, inherited, is_outer_excluded)) = ancestors.last() {
            ports.extend(inherited.iter().copied());
            is_excluded = *is_outer_excluded;
        }
        let mut value = to_ports(&ports);
        if is_excluded {
            value.set_excluded();
        }
        let host_bits = u32::from(network.max_prefix_len() - network.prefix_len());
        let key = EgressKey::new(service, address(network.network()));
        entries.insert((EgressKey::BITS - host_bits, key), value);
        ancestors.push((service, network, ports, is_excluded));
    }
    entries
}

/// Only the first [`MAX_PORT_RANGES`] ranges are kept. The ports of further ranges stay closed.
fn to_ports(set: &PortSet) -> Ports {
    let mut ranges = Ports::default().ranges;
    if set.contains(&PortRange::ALL) {
        ranges[0] = PortRange::ALL;
    } else {
        for (slot, range) in ranges.iter_mut().zip(set).take(MAX_PORT_RANGES) {
            *slot = *range;
        }
    }
    Ports { ranges }
}

/// Whether the address is public. The egress rule `internet` covers all public addresses except the swarm's
/// own.
pub fn is_public(ip: std::net::IpAddr) -> bool {
    skep_ebpf_common::is_public(address(ip))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv6_exclusion_inherits_no_ports() {
        let key = |network: &str| (1_u64, network.parse::<IpNet>().unwrap());
        let all = || PortSet::from([PortRange::ALL]);
        let policy = Policy {
            egress_networks: [(key("::/0"), all()), (key("fd00:1::/32"), all())].into(),
            egress_exclusions: [key("fc00::/7")].into(),
            ..Policy::default()
        };
        let entries = egress_networks(&policy);
        let describe = |ports: &Ports| (ports.contains(6, 443), ports.is_excluded());
        let by_length: Vec<_> = entries.values().map(describe).collect();
        assert_eq!(by_length, [(true, false), (false, true), (true, true)]);
    }
}
