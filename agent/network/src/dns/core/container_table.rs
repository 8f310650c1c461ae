//! Builds the table of names that containers can resolve. If a container is on a non-internal network, it can
//! also resolve names outside the swarm. Some containers also use Docker's own resolver.
//! `dns/src/core/lookup.rs` answers the queries.
//!
//! The names are the same as in Swarm (moby daemon/libnetwork `addServiceBinding`). A service's name and
//! aliases resolve to its VIP, or to its tasks if it has no VIP (dnsrr). `tasks.NAME` resolves to the tasks,
//! and each container has its own names, which include its host name. A task without a health check gets its
//! names as soon as it starts, even before it listens. The ingress network has no names, because services do
//! not reach each other through it. `container_table/compose.rs` has the exceptions for Compose services.
//!
//! If none of the container's networks knows a name, the query goes to Docker's resolver inside the
//! container. That resolver also knows the `--dns` servers and the names on the node's local networks. The
//! names in egress rules are an exception (`dns/src/core/route.rs`), and so are the names that Docker knows
//! on isolated networks (`dns/src/core/bypass.rs`).

mod bypass;
mod compose;
mod entry;
mod name_servers;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use skep_dns::{Client, ContainerResolver, OwnNames, StartingTask, Table, Zone};
use skep_model::{
    Address, Assignments, DnsConfig, EndpointAssignment, NetworkAssignment, NetworkAttachment, NetworkId,
    ServiceAssignment, ServiceId, TaskState, WorkloadAssignment,
};

use self::entry::ips;
pub(crate) use self::entry::key;
use crate::core::constants::DNS_PORT;
use crate::core::endpoint::Endpoints;
use crate::peers::core::health::EngineOutage;
use crate::policy::core::rules::{self, Isolation};

/// Docker's embedded resolver, in each container that is on a user-defined network.
pub const DOCKER_RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// Like [`table_with_endpoints`], with the endpoints as they are assigned.
#[cfg(test)]
pub fn table(assignments: &Assignments, namespaces: &BTreeMap<IpAddr, PathBuf>) -> Table {
    let endpoints = Vec::from_iter(assignments.endpoints.values().map(Cow::Borrowed));
    table_with_endpoints(assignments, &assignments.services, &endpoints, namespaces)
}

/// Builds the table for a node with these assignments. The zones have the names of `services` and
/// `endpoints`. `namespaces` are the network namespaces of local containers, by address.
///
/// `reconciler/core/service_index.rs` must know every input of the zones, and every name in them.
pub fn table_with_endpoints(
    assignments: &Assignments,
    services: &BTreeMap<String, ServiceAssignment>,
    endpoints: &[Cow<'_, EndpointAssignment>],
    namespaces: &BTreeMap<IpAddr, PathBuf>,
) -> Table {
    let endpoints: Vec<&EndpointAssignment> = endpoints.iter().map(|endpoint| &**endpoint).collect();
    let builder = TableBuilder::new(assignments, services, &endpoints, namespaces);
    let mut table = Table::default();
    for network in assignments.networks.values().filter(|network| !network.ingress) {
        table
            .networks
            .insert(network.network_id.to_string(), builder.zone(network));
    }
    table.clients = builder.clients(namespaces);
    table
}

/// The network namespaces of the node's containers, by address.
pub fn namespaces(locals: &Endpoints) -> BTreeMap<IpAddr, PathBuf> {
    let all = locals.values().flat_map(|local| {
        let namespace = &local.namespace;
        local.addresses().map(move |address| (address, namespace.clone()))
    });
    all.collect()
}

/// The assignments, indexed for building the table, and the local containers that may send queries.
struct TableBuilder<'a> {
    assignments: &'a Assignments,
    containers: BTreeMap<String, Container<'a>>,
    /// The services on each network, by network id.
    services: BTreeMap<&'a NetworkId, Vec<&'a ServiceAssignment>>,
    /// The endpoints on each network, by network id. Draining endpoints are omitted, because names do not
    /// resolve to them.
    endpoints: BTreeMap<&'a NetworkId, Vec<&'a EndpointAssignment>>,
}

/// A local container.
#[derive(Default)]
struct Container<'a> {
    attachments: Vec<&'a NetworkAttachment>,
    /// Whether to query Docker's resolver in the container. That resolver may know more names than the node's
    /// DNS servers.
    uses_docker_resolver: bool,
    dns: Option<&'a DnsConfig>,
    /// The name servers of a standalone container (`--dns`).
    standalone_servers: &'a [String],
    /// Whether the container has `NET_ADMIN`, and so may run a VPN. If the node forwarded such a container's
    /// queries, they would bypass the container's tunnel and firewall.
    has_net_admin: bool,
    service_id: &'a str,
    workload: Option<Cow<'a, WorkloadAssignment>>,
    /// The aliases of `--link`, by network id. See [`Client::links`].
    links: BTreeMap<String, BTreeMap<String, String>>,
    own_names: BTreeMap<String, OwnNames>,
}

impl<'a> TableBuilder<'a> {
    fn new(
        assignments: &'a Assignments,
        all_services: &'a BTreeMap<String, ServiceAssignment>,
        all_endpoints: &[&'a EndpointAssignment],
        namespaces: &BTreeMap<IpAddr, PathBuf>,
    ) -> Self {
        let mut containers: BTreeMap<String, Container> = BTreeMap::new();
        // Find the DNS clients in the task assignments, not in the endpoints: a task sends queries from its
        // start to its end, but has an endpoint only while it runs. Ended tasks are omitted, because their
        // addresses may have been reassigned.
        let tasks = assignments.tasks.values();
        for task in tasks.filter(|task| task.observed_state <= TaskState::Running) {
            let container = Container {
                attachments: task.networks.iter().collect(),
                uses_docker_resolver: task.needs_docker_resolver(),
                dns: task.spec.container.dns.as_ref(),
                standalone_servers: &[],
                has_net_admin: task.routes_own_dns(),
                workload: Some(rules::workload_of(task)),
                service_id: &task.service_id,
                links: compose::links(task),
                own_names: compose::own_names(assignments, task),
            };
            containers.insert(format!("task/{}", task.id), container);
        }
        for attachment in assignments.attachments.values() {
            // A standalone container has one attachment for each network. During `docker network connect`,
            // the new attachment has a namespace before it has a container id.
            let mut addresses = attachment.network.addresses.iter();
            let namespace = addresses.find_map(|address| namespaces.get(&address.ip()));
            let container = match (namespace, attachment.container_id.as_str()) {
                (Some(path), _) => format!("namespace/{}", path.display()),
                (None, "") => format!("attachment/{}", attachment.id),
                (None, id) => format!("container/{id}"),
            };
            let container = containers.entry(container).or_default();
            container.attachments.push(&attachment.network);
            container.uses_docker_resolver = true;
            container.standalone_servers = &attachment.name_servers;
            let endpoint = assignments
                .endpoints
                .get(&format!("{}/{}", attachment.network.network_id, attachment.id));
            let workload = endpoint.and_then(|endpoint| endpoint.workload.as_ref());
            container.workload = container.workload.take().or(workload.map(Cow::Borrowed));
            let links = attachment
                .links
                .iter()
                .map(|(alias, name)| (key(alias), key(name)));
            container
                .links
                .insert(attachment.network.network_id.to_string(), links.collect());
        }
        let mut services: BTreeMap<&NetworkId, Vec<_>> = BTreeMap::new();
        for service in all_services.values() {
            services.entry(&service.network_id).or_default().push(service);
        }
        let mut endpoints: BTreeMap<&NetworkId, Vec<_>> = BTreeMap::new();
        for endpoint in all_endpoints
            .iter()
            .copied()
            .filter(|endpoint| !endpoint.draining || endpoint.resolves_early)
        {
            endpoints.entry(&endpoint.network_id).or_default().push(endpoint);
        }
        Self {
            assignments,
            containers,
            services,
            endpoints,
        }
    }

    fn zone(&self, network: &NetworkAssignment) -> Zone {
        let mut zone = Zone {
            name: network.name.clone(),
            ..Zone::default()
        };
        let id = &network.network_id;
        let endpoints = self.endpoints.get(id).map_or(&[][..], Vec::as_slice);
        let mut tasks: BTreeMap<&ServiceId, Vec<&EndpointAssignment>> = BTreeMap::new();
        for endpoint in endpoints {
            tasks.entry(&endpoint.service_id).or_default().push(endpoint);
        }
        for service in self.services.get(id).into_iter().flatten() {
            let service_tasks = tasks.remove(&service.service_id).unwrap_or_default();
            add_service(&mut zone, service, &service_tasks);
        }
        for endpoint in endpoints {
            let addresses = ips(&endpoint.addresses);
            for name in endpoint.names.iter().filter(|_| !endpoint.service_id.is_empty()) {
                add_endpoints(&mut zone, name, &[endpoint]);
            }
            if let Some(name) = endpoint.names.first() {
                let records = addresses.into_iter().map(|address| (address, name.clone()));
                zone.reverse.extend(records);
            }
        }
        let self_index = self.assignments.swarm.as_ref().map(|swarm| swarm.self_index);
        add_plain_containers(&mut zone, endpoints, self_index);
        if let Some(isolation) = Isolation::of(network) {
            zone.is_audited = isolation.audit;
            let isolation = isolation.with_gateway_clients(self.assignments);
            let services = self.services.get(id).into_iter().flatten();
            let services = services.map(|service| (&service.workload, &service.vips));
            let endpoints = endpoints
                .iter()
                .map(|endpoint| (&endpoint.workload, &endpoint.addresses));
            zone.audiences = audiences(&isolation, services.chain(endpoints));
        }
        zone
    }

    fn clients(&self, namespaces: &BTreeMap<IpAddr, PathBuf>) -> BTreeMap<IpAddr, Client> {
        let mut clients = BTreeMap::new();
        for container in self.containers.values() {
            let attachments = &container.attachments;
            let addresses = || {
                let all = attachments.iter().flat_map(|attached| &attached.addresses);
                all.map(|address| address.ip())
            };
            let namespace = addresses().find_map(|address| namespaces.get(&address));
            let mut networks: Vec<&NetworkAssignment> = attachments
                .iter()
                .filter_map(|attached| self.assignments.networks.get(&attached.network_id))
                .collect();
            // Docker searches a container's networks in this order (moby libnetwork `Endpoint.Less`).
            networks.sort_by_key(|network| (network.internal, &network.name));
            // `internal_only` is also true while none of the container's networks is known yet, so that no
            // query can leak to outside servers.
            let internal_only = networks.iter().all(|network| network.internal);
            // Hide the swarm's names from the HTTP gateway. Otherwise any container on the gateway's networks
            // could take the name of an external authentication server. The gateway does not need the swarm's
            // names, because the managers resolve them on its behalf.
            let mut gateways = self.assignments.gateways.values();
            if gateways.any(|gateway| gateway.service_id == container.service_id) {
                networks.clear();
            }
            let workload = container.workload.as_deref();
            let egress = workload.and_then(rules::dns_egress);
            // A container with `NET_ADMIN` may run a VPN, so its queries are forwarded from inside its own
            // network namespace. This is not done if the container has egress rules, because those rules may
            // block the queries on their way from the container to the node's name servers.
            let is_vpn = container.has_net_admin && !internal_only && egress.is_none();
            let name_servers = name_servers::reachable_from_node(container.dns, &networks);
            let own_servers = container
                .dns
                .map_or(container.standalone_servers, |dns| dns.nameservers.as_slice());
            let client = Client {
                name_servers,
                own_addresses: Vec::new(),
                bypass: bypass::of(&networks, own_servers).map(Arc::new),
                identities: workload.map(rules::identities).unwrap_or_default(),
                egress: egress.map(Arc::new),
                networks: networks
                    .iter()
                    .filter(|network| !network.ingress && !network.is_node_local())
                    .map(|network| network.network_id.to_string())
                    .collect(),
                internal_only,
                service_id: container.service_id.to_string(),
                links: container.links.clone(),
                own_names: container.own_names.clone(),
                resolver: namespace
                    .filter(|_| container.uses_docker_resolver || is_vpn)
                    .map(|namespace| ContainerResolver {
                        namespace: namespace.clone(),
                        address: SocketAddr::new(DOCKER_RESOLVER.into(), DNS_PORT),
                    }),
            };
            // A query may come from any of the container's addresses, ingress included.
            clients.extend(addresses().map(|address| (address, client.clone())));
        }
        clients
    }
}

/// Returns, for each address on an isolated network, the services and stacks that may resolve the address.
/// They are given as hashes of their names ([`rules::identities`]).
fn audiences<'a>(
    isolation: &Isolation,
    owners: impl Iterator<Item = (&'a Option<WorkloadAssignment>, &'a Vec<Address>)>,
) -> BTreeMap<IpAddr, Arc<BTreeSet<u64>>> {
    let mut by_name: BTreeMap<&str, (&WorkloadAssignment, Arc<BTreeSet<u64>>)> = BTreeMap::new();
    let mut audiences = BTreeMap::new();
    for (workload, addresses) in owners {
        let audience = workload.as_ref().map_or_else(Arc::default, |workload| {
            let compute = || (workload, Arc::new(isolation.audience(workload)));
            let cached = by_name.entry(&workload.name).or_insert_with(compute);
            // A plain container may have the name of a service.
            if cached.0 != workload {
                *cached = compute();
            }
            cached.1.clone()
        });
        audiences.extend(addresses.iter().map(|address| (address.ip(), audience.clone())));
    }
    audiences
}

fn add_service(zone: &mut Zone, service: &ServiceAssignment, tasks: &[&EndpointAssignment]) {
    let vips = ips(&service.vips);
    let serving = tasks.iter().filter(|task| !task.draining);
    let outage = EngineOutage::among(serving.map(|task| task.is_engine_down));
    let mut backends = tasks.to_vec();
    backends.retain(|task| !(task.is_engine_down && outage.avoids_affected()));
    for name in std::iter::once(&service.name).chain(&service.aliases) {
        if vips.is_empty() {
            add_endpoints(zone, name, &backends);
        } else {
            add_name(zone, name, &vips);
        }
        add_endpoints(zone, &format!("tasks.{name}"), tasks);
    }
    zone.reverse
        .extend(vips.into_iter().map(|vip| (vip, service.name.clone())));
}

/// Adds the names of plain containers to a zone that has those of services and tasks. Any worker can choose
/// such a name. So if a service or task has it too, it leads to the container only on the container's node.
fn add_plain_containers(zone: &mut Zone, endpoints: &[&EndpointAssignment], self_index: Option<u32>) {
    let suffix = format!(".{}", key(&zone.name));
    let is_taken = |name: String| {
        let bare = name.strip_suffix(suffix.as_str()).unwrap_or(&name);
        zone.names.contains_key(&name) || zone.names.contains_key(bare)
    };
    let mut accepted = Vec::new();
    for &endpoint in endpoints.iter().filter(|endpoint| endpoint.service_id.is_empty()) {
        let is_local = Some(endpoint.node_index) == self_index;
        let names = endpoint
            .names
            .iter()
            .filter(|name| is_local || !is_taken(key(name)));
        accepted.extend(names.map(|name| (name, endpoint)));
    }
    for (name, endpoint) in accepted {
        add_endpoints(zone, name, &[endpoint]);
    }
}

fn add_endpoints(zone: &mut Zone, name: &str, endpoints: &[&EndpointAssignment]) {
    let mut running = Vec::new();
    for endpoint in endpoints {
        if !endpoint.resolves_early {
            running.extend(ips(&endpoint.addresses));
            continue;
        }
        let starting = zone.starting.entry(key(name)).or_default();
        for address in ips(&endpoint.addresses) {
            if starting.iter().all(|task| task.address != address) {
                starting.push(StartingTask {
                    service_id: endpoint.service_id.to_string(),
                    address,
                });
            }
        }
    }
    add_name(zone, name, &running);
}

/// Adds a name, even without addresses: the name of a service without tasks still belongs to the swarm, and
/// must not be forwarded to other servers.
fn add_name(zone: &mut Zone, name: &str, addresses: &[IpAddr]) {
    if name.is_empty() {
        return;
    }
    let existing = zone.names.entry(key(name)).or_default();
    for address in addresses {
        if !existing.contains(address) {
            existing.push(*address);
        }
    }
}

#[cfg(test)]
mod tests;
