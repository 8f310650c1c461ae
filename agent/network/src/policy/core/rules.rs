//! Compiles network policy from the assignments into the tables of the data plane, and into the filters of
//! the DNS server. `ebpf/programs/src/bin/datapath/policy_rules.rs` applies the result.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use skep_dns::Egress;
use skep_ebpf_loader::{MAX_PORT_RANGES, Policy, PortRange, RuleKey, Workload, WorkloadFlags};
use skep_model::policy::{EGRESS_LABEL, audits, egress_rules_of, isolation};
use skep_model::policy_rules::{Destination, Source, full_names};
use skep_model::{
    Assignments, NetworkAssignment, NetworkId, NetworkIsolation, PublishMode, STACK_LABEL, TaskAssignment,
    TaskState, WorkloadAssignment, address_ports, policy_rules, v4,
};

use crate::core::endpoint::ConnectedEndpoint;
use crate::core::name_hash::hash64;
use crate::policy::core::{gateway_ports, restricted_ports};

const _: () = assert!(MAX_PORT_RANGES == policy_rules::MAX_PORT_RANGES);

fn service_identity(name: &str) -> u64 {
    hash64(&format!("service/{name}"))
}

fn container_identity(name: &str) -> u64 {
    hash64(&format!("container/{name}"))
}

fn stack_identity(name: &str) -> u64 {
    hash64(&format!("stack/{name}"))
}

pub(super) fn pattern_identity(pattern: &str) -> u64 {
    hash64(&format!("dns/{pattern}"))
}

/// The identities of a workload's service and stack. An *identity* is the hash of a name; policy rules refer
/// to services and stacks by these hashes. For a workload without a stack, both values are the service's
/// identity.
pub fn identities(workload: &WorkloadAssignment) -> [u64; 2] {
    let service = match workload.is_container {
        true => container_identity(&workload.name),
        false => service_identity(&workload.name),
    };
    match workload.stack.as_str() {
        "" => [service, service],
        stack => [service, stack_identity(stack)],
    }
}

/// Returns a task's workload for DNS. After its service was removed, the service's last labels apply.
pub fn workload_of(task: &TaskAssignment) -> Cow<'_, WorkloadAssignment> {
    let labels = &task.service.labels;
    let last = || WorkloadAssignment {
        name: task.service.name.clone(),
        stack: labels.get(STACK_LABEL).cloned().unwrap_or_default(),
        egress: egress_rules_of(labels).map(str::to_string),
        audits_egress: audits(labels, EGRESS_LABEL),
        ..WorkloadAssignment::default()
    };
    task.workload
        .as_ref()
        .map_or_else(|| Cow::Owned(last()), Cow::Borrowed)
}

/// An isolated network.
pub struct Isolation {
    /// The identities of the services that may connect to all stacks.
    proxies: BTreeSet<u64>,
    /// The identities of the local services whose egress rules name the gateway.
    gateway_clients: BTreeSet<u64>,
    pub audit: bool,
}

impl Isolation {
    pub fn of(network: &NetworkAssignment) -> Option<Self> {
        let NetworkIsolation { proxies, audit } = isolation(&network.labels)?;
        let stack = network.labels.get(STACK_LABEL).map_or("", String::as_str);
        let names = proxies.iter().flat_map(|name| full_names(name, stack));
        Some(Self {
            proxies: names.map(|name| service_identity(&name)).collect(),
            gateway_clients: BTreeSet::new(),
            audit,
        })
    }

    /// Adds the local services that may connect to the gateway to its [`Self::audience`].
    pub fn with_gateway_clients(mut self, assignments: &Assignments) -> Self {
        for owner in assignments
            .tasks
            .values()
            .filter_map(|task| task.workload.as_ref())
        {
            let rules = egress_rules(owner);
            if rules.iter().any(|(to, _)| matches!(to, Destination::Gateway)) {
                self.gateway_clients.insert(identities(owner)[0]);
            }
        }
        self
    }

    /// The identities (name hashes) of the services and stacks that may resolve the workload's names on this
    /// network.
    pub fn audience(&self, workload: &WorkloadAssignment) -> BTreeSet<u64> {
        let named = ingress_rules(workload).into_iter().map(|(peer, _)| peer);
        let [_, stack] = identities(workload);
        let clients = self.gateway_clients.iter().filter(|_| workload.is_gateway);
        named
            .chain([stack])
            .chain(self.proxies.iter().chain(clients).copied())
            .collect()
    }

    fn flag(&self) -> WorkloadFlags {
        if self.audit {
            WorkloadFlags::ISOLATED_AUDIT
        } else {
            WorkloadFlags::ISOLATED
        }
    }
}

/// An endpoint, and its owner if that is known.
struct Endpoint<'a> {
    network: &'a NetworkAssignment,
    addresses: Vec<IpAddr>,
    workload: Option<&'a WorkloadAssignment>,
    /// The endpoint's task, if it runs on this node.
    task: Option<&'a TaskAssignment>,
    /// The isolation flags of all networks of the endpoint's container, if it runs on this node.
    container_isolation: WorkloadFlags,
    is_remote: bool,
}

impl Endpoint<'_> {
    /// Returns the flags that result from the container's networks and egress rules.
    fn network_flags(&self, isolated: &IsolatedNetworks<'_>) -> WorkloadFlags {
        let own = isolated.get(&self.network.network_id).map(Isolation::flag);
        let by_egress = match self.workload.filter(|owner| owner.egress.is_some()) {
            Some(owner) if owner.audits_egress => WorkloadFlags::ISOLATED_AUDIT,
            Some(_) => WorkloadFlags::ISOLATED,
            None => WorkloadFlags::empty(),
        };
        let restrictions = self.container_isolation | by_egress;
        let confinement = if restrictions.is_empty() || self.workload.is_none_or(|owner| owner.is_gateway) {
            WorkloadFlags::empty()
        } else if restrictions.contains(WorkloadFlags::ISOLATED) {
            WorkloadFlags::CONFINED
        } else {
            WorkloadFlags::CONFINED_AUDIT
        };
        own.unwrap_or_default() | confinement
    }
}

/// The isolated networks, by id.
type IsolatedNetworks<'a> = BTreeMap<&'a NetworkId, Isolation>;

/// Compiles the policy for a node with these local endpoints.
pub fn compile(assignments: &Assignments, locals: &BTreeMap<String, ConnectedEndpoint>) -> Policy {
    let networks = assignments.networks.values();
    let isolated: IsolatedNetworks<'_> = networks
        .filter_map(|network| Some((&network.network_id, Isolation::of(network)?)))
        .collect();
    let endpoints = endpoints(assignments, locals, &isolated);
    // Only a node with a gateway knows the routes. It checks the packets of all gateways.
    let follows_routes = |owner: &WorkloadAssignment| owner.is_gateway && !assignments.gateways.is_empty();
    // The data plane needs to know the workloads of a network only if policy applies to one of the network's
    // endpoints. Assume that policy applies to an endpoint whose workload is unknown, because the endpoint's
    // earlier rules may still be in the data plane.
    let needs_workloads = |endpoint: &&Endpoint<'_>| {
        let has_rules =
            |workload: &WorkloadAssignment| workload.ingress.is_some() || workload.egress.is_some();
        endpoint.workload.is_none_or(has_rules)
            || endpoint.workload.is_some_and(follows_routes)
            || !endpoint.network_flags(&isolated).is_empty()
    };
    let vnis: BTreeSet<u32> = endpoints
        .iter()
        .filter(needs_workloads)
        .map(|endpoint| endpoint.network.vni)
        .collect();
    let mut policy = Policy {
        restricted_ports: restricted_ports::list(assignments),
        host_ports: restricted_ports::host_ports(assignments),
        ..Policy::default()
    };
    let mut compiled: BTreeMap<(&str, bool, bool), Workload> = BTreeMap::new();
    for endpoint in endpoints
        .iter()
        .filter(|endpoint| vnis.contains(&endpoint.network.vni))
    {
        let keys = endpoint
            .addresses
            .iter()
            .map(|address| (endpoint.network.vni, *address));
        let Some(owner) = endpoint.workload else {
            policy.unknown.extend(keys);
            continue;
        };
        let entry = compiled.entry((&owner.name, owner.is_container, endpoint.task.is_some()));
        let mut workload = *entry.or_insert_with(|| add_rules(&mut policy, owner));
        workload.flags |= endpoint.network_flags(&isolated);
        if follows_routes(owner) {
            workload.flags |= WorkloadFlags::ROUTES_ONLY;
        }
        let isolation = isolated.get(&endpoint.network.network_id);
        if isolation.is_some_and(|isolation| isolation.proxies.contains(&workload.service)) {
            workload.flags |= WorkloadFlags::PROXY;
        }
        if isolation.is_some() && endpoint.is_remote {
            workload.flags |= WorkloadFlags::REMOTE;
        }
        if let Some(task) = endpoint.task.filter(|_| owner.egress.is_some()) {
            add_host_ports(&mut policy, workload.service, task);
        }
        policy.workloads.extend(keys.map(|key| (key, workload)));
    }
    add_gateway_ports(&mut policy, assignments);
    // A container can still run after its network has left the assignments. Mark its addresses as having an
    // unknown owner.
    for local in locals
        .values()
        .filter(|local| !assignments.networks.contains_key(&local.network_id))
    {
        policy
            .unknown
            .extend(local.addresses().map(|address| (local.vni, address)));
    }
    policy
}

/// Lists the endpoints on overlay networks. Local endpoints come from the driver, as in
/// `overlay/core/entries.rs`.
fn endpoints<'a>(
    assignments: &'a Assignments,
    locals: &BTreeMap<String, ConnectedEndpoint>,
    isolated: &IsolatedNetworks<'_>,
) -> Vec<Endpoint<'a>> {
    let self_index = assignments.swarm.as_ref().map(|swarm| swarm.self_index);
    let mut endpoints = Vec::new();
    let mut local_owners = BTreeMap::new();
    for endpoint in assignments.endpoints.values() {
        if Some(endpoint.node_index) == self_index {
            let key = (endpoint.network_id.as_str(), v4(&endpoint.addresses));
            local_owners.insert(key, (endpoint.workload.as_ref(), None));
        } else if let Some(network) = assignments.networks.get(&endpoint.network_id) {
            endpoints.push(Endpoint {
                network,
                addresses: endpoint.addresses.iter().map(|address| address.ip()).collect(),
                workload: endpoint.workload.as_ref(),
                task: None,
                container_isolation: WorkloadFlags::empty(),
                is_remote: true,
            });
        }
    }
    // Skip ended tasks, because their addresses may have been reassigned.
    for task in assignments
        .tasks
        .values()
        .filter(|task| task.observed_state <= TaskState::Running)
    {
        for attached in &task.networks {
            let key = (attached.network_id.as_str(), v4(&attached.addresses));
            local_owners.insert(key, (task.workload.as_ref(), Some(task)));
        }
    }
    let mut by_container: BTreeMap<u32, WorkloadFlags> = BTreeMap::new();
    for local in locals.values() {
        if let Some(isolation) = isolated.get(&local.network_id) {
            *by_container.entry(local.container).or_default() |= isolation.flag();
        }
    }
    endpoints.extend(locals.values().filter_map(|local| {
        let owner = local_owners.get(&(local.network_id.as_str(), Some(local.address)));
        let (workload, task) = owner.copied().unwrap_or_default();
        Some(Endpoint {
            network: assignments.networks.get(&local.network_id)?,
            addresses: local.addresses().collect(),
            workload,
            task,
            container_isolation: by_container.get(&local.container).copied().unwrap_or_default(),
            is_remote: false,
        })
    }));
    endpoints
}

/// Adds a workload's rules to the policy, and returns the workload's entry. The entry does not include the
/// flags of its networks.
fn add_rules(policy: &mut Policy, owner: &WorkloadAssignment) -> Workload {
    let [service, stack] = identities(owner);
    let flag = |is_set: bool, flag| if is_set { flag } else { WorkloadFlags::empty() };
    let workload = Workload {
        service,
        stack,
        flags: flag(owner.ingress.is_some(), WorkloadFlags::INGRESS_RULES)
            | flag(owner.egress.is_some(), WorkloadFlags::EGRESS_RULES)
            | flag(owner.has_default_egress, WorkloadFlags::DEFAULT_EGRESS)
            | flag(owner.audits_ingress, WorkloadFlags::INGRESS_AUDIT)
            | flag(owner.audits_egress, WorkloadFlags::EGRESS_AUDIT)
            | flag(owner.is_gateway, WorkloadFlags::GATEWAY),
        pad: 0,
    };
    let mut allow = |subject, peer, ports| {
        let key = RuleKey { subject, peer };
        policy.rules.entry(key).or_default().insert(ports);
    };
    for (peer, ports) in ingress_rules(owner) {
        allow(service, peer, ports);
    }
    let subject = workload.egress_subject();
    let mut allow_network = |network, ports| {
        let key = (subject, network);
        policy.egress_networks.entry(key).or_default().insert(ports);
    };
    for (destination, ports) in egress_rules(owner) {
        match destination {
            Destination::Gateway => allow(subject, RuleKey::GATEWAY, ports),
            Destination::Internet => allow(subject, RuleKey::INTERNET, ports),
            Destination::Name(pattern) => allow(subject, pattern_identity(&pattern), ports),
            Destination::Network(network) => allow_network(network, ports),
            Destination::All => {
                for network in policy_rules::ALL_NETWORKS {
                    allow_network(network, ports);
                }
            }
            Destination::Excluded(exclusion) => {
                let keys = exclusion.networks().into_iter().map(|network| (subject, network));
                policy.egress_exclusions.extend(keys);
            }
        }
    }
    workload
}

/// Returns the identities (name hashes) that may connect to the workload, each with the allowed ports. The
/// managers refuse an invalid label. If an invalid label arrives anyway, no client is allowed.
fn ingress_rules(owner: &WorkloadAssignment) -> Vec<(u64, PortRange)> {
    let label = owner.ingress.as_deref();
    let rules = label.and_then(|text| policy_rules::parse_ingress(text).ok());
    let peers = |source: Source| match source {
        Source::Service(name) => full_names(&name, &owner.stack)
            .map(|name| service_identity(&name))
            .collect(),
        Source::Container(name) => vec![container_identity(&name)],
        Source::Stack(name) => vec![stack_identity(&name)],
        Source::OwnStack => vec![identities(owner)[1]],
    };
    let entries = rules.into_iter().flatten().flat_map(|rule| {
        let ports = port_range(rule.ports);
        peers(rule.peer).into_iter().map(move |peer| (peer, ports))
    });
    entries.collect()
}

/// Like [`ingress_rules`], for the allowed destinations.
fn egress_rules(owner: &WorkloadAssignment) -> Vec<(Destination, PortRange)> {
    let label = owner.egress.as_deref();
    let rules = label.and_then(|text| policy_rules::parse_egress(text).ok());
    rules
        .into_iter()
        .flatten()
        .map(|rule| (rule.peer, port_range(rule.ports)))
        .collect()
}

fn port_range(ports: Option<policy_rules::PortRange>) -> PortRange {
    ports.map_or(PortRange::ALL, |ports| PortRange {
        first: ports.first,
        last: ports.last,
        protocols: (u16::from(ports.tcp) * PortRange::TCP) | (u16::from(ports.udp) * PortRange::UDP),
    })
}

fn add_gateway_ports(policy: &mut Policy, assignments: &Assignments) {
    for (owner, ports) in gateway_ports::allowed(assignments) {
        let key = RuleKey {
            subject: identities(owner)[0],
            peer: RuleKey::ROUTES,
        };
        policy.rules.entry(key).or_default().extend(ports);
    }
}

/// Lets a task with egress rules reply on its host-mode ports. A single rule covers the range from the lowest
/// to the highest of these ports. The task cannot use the other ports in that range to open connections,
/// because the firewall checks that each packet is a reply.
fn add_host_ports(policy: &mut Policy, service: u64, task: &TaskAssignment) {
    let ports = task
        .ports
        .iter()
        .filter(|port| port.publish_mode() == PublishMode::Host);
    let bound = address_ports::of(&task.spec.container);
    let numbers: BTreeSet<u16> = ports
        .filter_map(|port| port.target_port.try_into().ok())
        .chain(bound.iter().map(|port| port.target))
        .collect();
    if let (Some(&first), Some(&last)) = (numbers.first(), numbers.last()) {
        let key = RuleKey {
            subject: service,
            peer: RuleKey::HOST_PORTS,
        };
        let protocols = PortRange::TCP | PortRange::UDP;
        policy.rules.entry(key).or_default().insert(PortRange {
            first,
            last,
            protocols,
        });
    }
}

/// Returns the egress rules that the DNS server applies to a workload, or `None` if the workload has no
/// egress rules.
pub fn dns_egress(owner: &WorkloadAssignment) -> Option<Egress> {
    owner.egress.as_ref()?;
    let mut egress = Egress {
        patterns: Vec::new(),
        forwards_all: false,
        is_audited: owner.audits_egress,
    };
    for (destination, _) in egress_rules(owner) {
        match destination {
            Destination::Internet | Destination::All => egress.forwards_all = true,
            Destination::Name(pattern) => egress
                .patterns
                .push((pattern.clone(), pattern_identity(&pattern))),
            Destination::Gateway | Destination::Network(_) | Destination::Excluded(_) => {}
        }
    }
    Some(egress)
}
