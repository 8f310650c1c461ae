//! Decides which nodes may be the active node of a floating IP, and explains why a node may not ("its
//! availability is drain"). Reads the labels `skep.ingress.mode` and `skep.ingress.floating-ip`. The nodes in
//! an address's failover order are its *owners*. This file limits their number, and `plan/floating_ip.rs`
//! ranks them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use skep_model::*;

use crate::constraint;
use crate::state::*;

/// A service label that selects how packets to published ports travel: `mesh` (the default), `dsr` or
/// `local`.
pub const MODE_LABEL: &str = "skep.ingress.mode";
/// This service label restricts the service's published ports to one floating IP. Without the label, the
/// ports are published on every node's own addresses, and on every floating IP that appears in no service's
/// label.
pub const ADDRESS_LABEL: &str = "skep.ingress.floating-ip";

/// The max number of owners per address. More owners would not improve failover, but would add traffic,
/// because each owner gets every lease request.
pub const MAX_OWNERS: usize = 8;

/// Parses the service's mode label. If the label is invalid, the error is the label's value.
pub fn mode_of(spec: &ServiceSpec) -> Result<IngressMode, &str> {
    match spec.labels.get(MODE_LABEL) {
        Some(value) => IngressMode::parse(value).ok_or(value),
        None => Ok(IngressMode::Mesh),
    }
}

/// Says why mode `dsr` does not work, if a node's test has failed. The nodes test only while a service with
/// published ports has that mode.
pub fn dsr_failure(state: &ClusterState) -> Option<String> {
    let mut described = state
        .ready_nodes()
        .filter_map(|n| Some((n, n.description.as_ref()?)));
    let (node, description) = described.find(|(_, d)| d.dsr() == Dsr::Dropped)?;
    let detail = match description.dsr_text.as_str() {
        "" => String::new(),
        text => format!(": {text}"),
    };
    Some(format!(
        "the network drops packets with another node's source address (seen by node {}{detail})",
        node_name(node)
    ))
}

/// Parses the service's address label and drops the prefix length. If the label is invalid, the error is the
/// label's value.
pub fn address_of(spec: &ServiceSpec) -> Result<Option<IpAddr>, &str> {
    let Some(text) = spec.labels.get(ADDRESS_LABEL) else {
        return Ok(None);
    };
    parse_ip(text).map(Some).ok_or(text)
}

/// Formats the floating IP without its prefix length.
pub fn format_ip(address: &FloatingIp) -> String {
    parse_ip(&address.spec.address).map_or_else(|| address.spec.address.clone(), |a| a.to_string())
}

/// Returns the floating IP that the service's label `skep.ingress.floating-ip` names. Returns `None` if the
/// label is absent or invalid: the service is then published on the shared addresses. Mesh ports of two
/// services conflict only if this function returns the same value for both.
pub fn scope_of(service: &Service) -> Option<IpAddr> {
    address_of(&service.spec).unwrap_or(None)
}

impl ClusterState {
    pub fn floating_ip(&self, address: IpAddr) -> Option<&std::sync::Arc<FloatingIp>> {
        self.floating_ips
            .values()
            .find(|a| parse_ip(&a.spec.address) == Some(address))
    }
}

/// Whether the ranking differs from the stored one.
pub fn is_changed_by(address: &FloatingIp, rank: &FloatingIpRank) -> bool {
    address.owners != rank.owners
        || address.observers != rank.observers
        || address.stale_nodes != rank.stale_nodes
}

/// Returns a node that meets the address's constraints, and moves floating IPs through a provider's hook.
pub fn node_with_hook<'a>(state: &'a ClusterState, spec: &FloatingIpSpec) -> Option<&'a Node> {
    state.nodes.values().map(|node| &**node).find(|node| {
        let has_hook = node.description.as_ref().is_some_and(|d| d.provider.is_some());
        has_hook && constraint::first_unmet(&spec.constraints, node).is_none()
    })
}

fn is_local(service: &Service) -> bool {
    uses_ingress(&service.ports) && mode_of(&service.spec) == Ok(IngressMode::Local)
}

/// An index of the services that are published on each floating IP.
pub struct ServiceIndex<'a> {
    by_address: BTreeMap<IpAddr, Vec<&'a Service>>,
    /// Services that publish ports through the mesh and name no floating IP.
    shared: Vec<&'a Service>,
    /// Maps the id of each service in mode `local` to the nodes where a task of that service accepts new
    /// connections.
    nodes: BTreeMap<&'a ServiceId, BTreeSet<&'a NodeId>>,
}

impl<'a> ServiceIndex<'a> {
    pub fn new(state: &'a ClusterState) -> ServiceIndex<'a> {
        let mut index = ServiceIndex {
            by_address: BTreeMap::new(),
            shared: Vec::new(),
            nodes: BTreeMap::new(),
        };
        for service in state.services.values().map(|s| &**s) {
            match scope_of(service) {
                Some(address) => index.by_address.entry(address).or_default().push(service),
                None if uses_ingress(&service.ports) => index.shared.push(service),
                None => {}
            }
            if is_local(service) {
                let nodes = serving(state, &service.id).map(|task| &task.node_id);
                index.nodes.insert(&service.id, nodes.collect());
            }
        }
        index
    }

    /// The services whose label `skep.ingress.floating-ip` names this floating IP. If there are any, no other
    /// service is published on the address.
    pub fn dedicated_services(&self, address: &FloatingIp) -> &[&'a Service] {
        let services = parse_ip(&address.spec.address).and_then(|a| self.by_address.get(&a));
        services.map_or(&[], Vec::as_slice)
    }

    fn is_dedicated(&self, address: &FloatingIp) -> bool {
        !self.dedicated_services(address).is_empty()
    }

    fn services_on(&self, address: &FloatingIp) -> &[&'a Service] {
        match self.dedicated_services(address) {
            [] => &self.shared,
            named => named,
        }
    }

    /// The services that are published on this address in mode `local`. In that mode, the node that receives
    /// a connection must also serve it.
    fn local_services(&self, address: &FloatingIp) -> impl Iterator<Item = &'a Service> {
        let services = self.services_on(address).iter().copied();
        services.filter(|s| is_local(s))
    }

    /// Whether moving the address to another node breaks connections. This is the case if a service uses the
    /// address in mode `local`.
    pub fn move_breaks_connections(&self, address: &FloatingIp) -> bool {
        self.local_services(address).next().is_some()
    }

    fn runs(&self, node: &Node, service: &Service) -> bool {
        let nodes = self.nodes.get(&service.id);
        nodes.is_some_and(|nodes| nodes.contains(&node.id))
    }

    /// Whether all services that are published on the address are in mode `local`.
    fn is_local_only(&self, address: &FloatingIp) -> bool {
        let published = self
            .dedicated_services(address)
            .iter()
            .filter(|s| uses_ingress(&s.ports));
        self.is_dedicated(address) && published.count() == self.local_services(address).count()
    }
}

/// The nodes that may become the active node of a floating IP.
pub struct Candidates<'a> {
    /// The nodes that may be first in the address's failover order.
    pub preferred: Vec<&'a Node>,
    /// The nodes that may appear anywhere in the address's failover order. Includes the preferred nodes.
    pub all: Vec<&'a Node>,
}

/// Finds the nodes that may become the address's active node. They must be ready, have availability `active`,
/// and meet the address's constraints.
///
/// If services use the address in mode `local`, the nodes that run the most of these services are preferred.
/// If all of the address's services are in mode `local`, only preferred nodes are candidates. If no node runs
/// any of the `local` services, all nodes rank equally.
///
/// If the managers cannot reach any suitable node, the address's current owners remain candidates, because
/// they may still be working.
pub fn candidates<'a>(state: &'a ClusterState, index: &ServiceIndex, address: &FloatingIp) -> Candidates<'a> {
    let is_owner = |n: &&Node| address.owners.contains(&n.index);
    let nodes = || state.nodes.values().map(|n| &**n);
    let mut all: Vec<&Node> = nodes()
        .filter(|n| ineligible_reason(address, n).is_none())
        .collect();
    if all.is_empty() {
        let is_allowed = |n: &&Node| exclusion_reason(address, n).is_none();
        all = nodes().filter(is_owner).filter(is_allowed).collect();
    }
    let local_service_count = |n: &Node| index.local_services(address).filter(|s| index.runs(n, s)).count();
    let max_services = all.iter().map(|n| local_service_count(n)).max().unwrap_or(0);
    let preferred: Vec<&Node> = all
        .iter()
        .copied()
        .filter(|n| local_service_count(n) == max_services)
        .collect();
    if max_services > 0 && index.is_local_only(address) {
        all.clone_from(&preferred);
    }
    Candidates { preferred, all }
}

/// Explains why the node may not be first in the address's failover order. Returns `None` if the node is
/// eligible.
pub fn refusal_reason(state: &ClusterState, address: &FloatingIp, node: &Node) -> Option<String> {
    if let Some(reason) = ineligible_reason(address, node) {
        return Some(reason);
    }
    let index = ServiceIndex::new(state);
    let preferred = candidates(state, &index, address).preferred;
    if preferred.iter().any(|n| n.id == node.id) {
        return None;
    }
    let missing: Vec<&str> = index
        .local_services(address)
        .filter(|s| !index.runs(node, s))
        .map(|s| s.spec.name.as_str())
        .collect();
    let services = missing.join(", ");
    Some(format!(
        "it runs no task of a service that is published there in mode local ({services})"
    ))
}

fn ineligible_reason(address: &FloatingIp, node: &Node) -> Option<String> {
    if node.state() != NodeState::Ready {
        let state = node.state().as_str();
        return Some(format!("it is not ready (its state is {state})"));
    }
    exclusion_reason(address, node)
}

/// Explains why the node is ruled out by its availability or by the address's constraints. Does not check
/// whether the node is ready.
fn exclusion_reason(address: &FloatingIp, node: &Node) -> Option<String> {
    let availability = node.spec.availability();
    if availability != Availability::Active {
        return Some(format!("its availability is {}", availability.as_str()));
    }
    let (text, _) = constraint::first_unmet(&address.spec.constraints, node)?;
    Some(format!("it does not meet the address's constraint {text}"))
}
