//! Builds the configuration (the *feed*) for this node's gateway. The feed lists the services that have
//! routes, with their reachable tasks. It has the addresses of the services and containers that gateway
//! labels refer to by name. The feed also says why a service is unreachable, for example "is on no overlay
//! network".

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use skep_model::gateway::no_network_error;
use skep_model::{
    Assignments, DenyListChanges, EndpointAssignment, HostNetworkBackends, HostResolution, NetworkId,
    ServiceId, v4, v6,
};
use skep_routing::feed::{Backend, Certificate, Challenge, DenyUpdate, ExposedService, Feed, Host, Hosts};

use crate::access::core::deny_list::DenyRules;
use crate::core::endpoint::ConnectedEndpoint;
use crate::overlay::core::backends::Backends;
use crate::peers::core::health::{EngineOutage, NodeHealth};

/// Everything that the agent sends to the gateway: the configuration and the deny list. Each gateway process
/// gets the complete deny list once, and then only its changes.
#[derive(Debug, Default, PartialEq)]
pub struct GatewayInput {
    feed: Feed,
    bans: DenyRules,
}

impl GatewayInput {
    /// Combines the gateway's configuration with the bans. Omits the bans if the gateway trusts no proxy: the
    /// data plane then sees every client's address, and enforces the bans itself.
    pub fn new(feed: Feed, assignments: &Assignments, bans: &DenyRules) -> GatewayInput {
        let bans = match assignments.trusted_proxies.is_empty() {
            true => DenyRules::default(),
            false => bans.clone(),
        };
        GatewayInput { feed, bans }
    }

    /// Returns the feed to send to a gateway process that has already applied `previous`.
    pub fn feed_after(&self, previous: &GatewayInput) -> Feed {
        let changes = DenyListChanges::between(&previous.bans.list, &self.bans.list);
        let bans = DenyUpdate {
            added: changes.added,
            removed: changes.removed,
            exempt: self.bans.exempt.iter().copied().collect(),
        };
        Feed {
            bans,
            ..self.feed.clone()
        }
    }
}

/// Builds the gateway's configuration, or returns `None` if this node has no gateway task.
pub fn build_config(backends: &Backends<'_>) -> Option<Feed> {
    let Backends {
        assignments,
        health,
        locals,
    } = *backends;
    let gateway = assignments.gateways.values().next()?;
    let mut effective = backends.effective_endpoints();
    let is_avoided = backends.avoided_filter();
    effective.retain(|endpoint| !is_avoided(endpoint));
    let reach = Reachability {
        assignments,
        connected_networks: connected_networks(assignments, &gateway.service_id, locals),
        endpoints: endpoints(&effective),
    };
    let services = assignments.exposed.values().map(|service| {
        let id = service.service_id.as_str();
        let network = &service.network_id;
        let (tasks, error) = match &service.on_host {
            Some(on_host) => (host_backends(on_host, health), on_host.error.clone()),
            None => (
                reach.tasks(id, network),
                reach.unreachable_reason(&service.name, network),
            ),
        };
        ExposedService {
            id: service.service_id.to_string(),
            name: service.name.clone(),
            stack: service.stack.clone(),
            labels: service.labels.clone(),
            hosts: reach.hosts(&service.hosts),
            bound_middlewares: service.bound_middlewares.clone(),
            bound_load_balancers: service.bound_load_balancers.clone(),
            tasks: if error.is_empty() { tasks } else { Vec::new() },
            vip: reach.vip(id, network),
            error,
        }
    });
    let certificates = assignments.certificates.values().map(|certificate| Certificate {
        name: certificate.name.clone(),
        pem: String::from_utf8_lossy(&certificate.pem).into_owned(),
    });
    let challenges = assignments.challenges.values().map(|challenge| {
        let token = challenge.authorization.split('.').next().unwrap_or_default();
        Challenge {
            domain: challenge.domain.clone(),
            token: token.to_string(),
            authorization: challenge.authorization.clone(),
        }
    });
    Some(Feed {
        bans: DenyUpdate::default(),
        settings: gateway.labels.clone(),
        hosts: reach.hosts(&gateway.hosts),
        services: services.collect(),
        certificates: certificates.collect(),
        challenges: challenges.collect(),
        internal_networks: Vec::new(),
    })
}

/// What the gateway of this node can reach.
struct Reachability<'a> {
    assignments: &'a Assignments,
    connected_networks: BTreeSet<&'a NetworkId>,
    endpoints: BTreeMap<(&'a str, &'a str), Vec<Backend>>,
}

impl Reachability<'_> {
    fn tasks(&self, id: &str, network: &NetworkId) -> Vec<Backend> {
        self.endpoints.get(&(id, network)).cloned().unwrap_or_default()
    }

    fn vip(&self, id: &str, network: &NetworkId) -> Option<IpAddr> {
        let service = self.assignments.services.get(&format!("{network}/{id}"))?;
        v4(&service.vips).map(Into::into)
    }

    /// Why the gateway cannot reach a service on this network. Empty if it can.
    fn unreachable_reason(&self, name: &str, network: &NetworkId) -> String {
        if self.connected_networks.contains(network) {
            return String::new();
        }
        if network.is_empty() {
            return no_network_error(name);
        }
        match self.assignments.networks.get(network) {
            Some(network) => format!("the gateway is about to join network {}", network.name),
            None => format!("no address is left for the gateway on the network of service {name}"),
        }
    }

    fn hosts(&self, hosts: &BTreeMap<String, HostResolution>) -> Hosts {
        let hosts = hosts.iter();
        hosts
            .map(|(name, host)| (name.clone(), self.host(host)))
            .collect()
    }

    fn host(&self, host: &HostResolution) -> Host {
        let network = &host.network_id;
        let addresses = host.ids.iter().flat_map(|id| match self.vip(id, network) {
            Some(vip) => vec![vip],
            None => self.tasks(id, network).iter().map(|task| task.address).collect(),
        });
        let addresses: Vec<IpAddr> = addresses.collect();
        let mut error = host.error.clone();
        if error.is_empty() {
            error = self.unreachable_reason(&host.display_names, network);
        }
        if error.is_empty() && addresses.is_empty() {
            error = format!("no task of {} runs", host.display_names);
        }
        Host {
            display_names: host.display_names.clone(),
            addresses,
            error,
        }
    }
}

/// Networks that a container of the gateway is on.
fn connected_networks<'a>(
    assignments: &'a Assignments,
    gateway: &ServiceId,
    locals: &'a BTreeMap<String, ConnectedEndpoint>,
) -> BTreeSet<&'a NetworkId> {
    let locals = locals.values();
    let locals: BTreeSet<_> = locals
        .map(|local| (local.network_id.as_str(), Some(local.address)))
        .collect();
    let tasks = assignments
        .tasks
        .values()
        .filter(|task| task.service_id == gateway);
    tasks
        .flat_map(|task| &task.networks)
        .filter(|network| locals.contains(&(network.network_id.as_str(), v4(&network.addresses))))
        .map(|network| &network.network_id)
        .collect()
}

/// Tasks and plain containers that accept new requests, keyed by service or attachment id, and by network.
fn endpoints<'a>(effective: &'a [Cow<'_, EndpointAssignment>]) -> BTreeMap<(&'a str, &'a str), Vec<Backend>> {
    let mut all: BTreeMap<_, Vec<Backend>> = BTreeMap::new();
    for endpoint in effective.iter().filter(|endpoint| !endpoint.draining) {
        let address = v4(&endpoint.addresses).map(Into::into);
        let Some(address) = address.or_else(|| v6(&endpoint.addresses).map(Into::into)) else {
            continue;
        };
        let id = match endpoint.service_id.as_str() {
            "" => endpoint.id.as_str(),
            service => service,
        };
        all.entry((id, endpoint.network_id.as_str()))
            .or_default()
            .push(Backend {
                task_id: endpoint.id.clone(),
                address,
            });
    }
    all
}

fn host_backends(on_host: &HostNetworkBackends, health: &NodeHealth) -> Vec<Backend> {
    let tasks = on_host.tasks.iter();
    let running = tasks.filter(|task| !health.is_withdrawn(task.node_index, &task.task_id));
    let has_live_task = running.clone().any(|task| health.is_alive(task.node_index));
    let reachable = running.filter(|task| {
        health.is_alive(task.node_index) || (!has_live_task && health.silent.contains(&task.node_index))
    });
    let outage = EngineOutage::among(reachable.clone().map(|task| task.is_engine_down));
    let chosen = reachable.filter(|task| !(task.is_engine_down && outage.avoids_affected()));
    let tasks = chosen.map(|task| Backend {
        task_id: task.task_id.to_string(),
        address: task.address.ip(),
    });
    tasks.collect()
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::path::PathBuf;

    use skep_model::*;

    use super::*;

    fn items() -> Assignments {
        let address = |last| Address::from(std::net::IpAddr::from([10, 0, 1, last]));
        let mut items = Assignments::single(GatewayAssignment {
            service_id: "gate".into(),
            labels: Labels::from([("skep.gateway.email".into(), "ops@example.com".into())]),
            hosts: BTreeMap::from([(
                "auth".into(),
                HostResolution {
                    network_id: "app".into(),
                    ids: vec!["web".into()],
                    display_names: "shop_web".into(),
                    error: String::new(),
                },
            )]),
        });
        items.put(ExposedServiceAssignment {
            service_id: "web".into(),
            name: "shop_web".into(),
            labels: Labels::from([("traefik.enable".into(), "true".into())]),
            network_id: "app".into(),
            ..ExposedServiceAssignment::default()
        });
        items.put(TaskAssignment {
            id: "gate.1".into(),
            service_id: "gate".into(),
            networks: vec![NetworkAttachment {
                network_id: "app".into(),
                addresses: vec![address(9)],
                ..NetworkAttachment::default()
            }],
            ..TaskAssignment::default()
        });
        for (id, last, draining) in [("web.1", 3, false), ("web.2", 4, true)] {
            items.put(EndpointAssignment {
                id: id.into(),
                network_id: "app".into(),
                service_id: "web".into(),
                addresses: vec![address(last)],
                draining,
                ..EndpointAssignment::default()
            });
        }
        items
    }

    fn config_for(assignments: &Assignments, locals: &BTreeMap<String, ConnectedEndpoint>) -> Option<Feed> {
        let health = NodeHealth {
            self_index: 1,
            ..NodeHealth::default()
        };
        build_config(&Backends {
            assignments,
            health: &health,
            locals,
        })
    }

    fn connected_endpoints() -> BTreeMap<String, ConnectedEndpoint> {
        let local = ConnectedEndpoint {
            alias_index: None,
            network_id: "app".into(),
            vni: 4097,
            address: Ipv4Addr::new(10, 0, 1, 9),
            address_v6: None,
            ifindex: 7,
            container: 1,
            namespace: PathBuf::new(),
            internal: false,
            ports: Vec::new(),
        };
        BTreeMap::from([("endpoint".to_string(), local)])
    }

    #[test]
    fn draining_tasks_get_no_new_requests() {
        let feed = config_for(&items(), &connected_endpoints()).unwrap();
        let service = &feed.services[0];
        assert_eq!((service.name.as_str(), service.error.as_str()), ("shop_web", ""));
        let tasks: Vec<&str> = service.tasks.iter().map(|task| task.task_id.as_str()).collect();
        assert_eq!(tasks, ["web.1"]);
        assert_eq!(feed.settings["skep.gateway.email"], "ops@example.com");
    }

    #[test]
    fn tasks_without_an_engine_get_requests_only_as_a_last_resort() {
        for (affected, expected) in [([true, false], 1), ([true, true], 2)] {
            let mut items = items();
            let mut on_host = HostNetworkBackends::default();
            for (endpoint, is_engine_down) in items.endpoints.values_mut().zip(affected) {
                (endpoint.draining, endpoint.is_engine_down) = (false, is_engine_down);
                on_host.tasks.push(HostTask {
                    task_id: endpoint.id.as_str().into(),
                    node_index: endpoint.node_index,
                    address: endpoint.addresses[0],
                    is_engine_down,
                });
            }
            for on_host in [None, Some(on_host)] {
                items.exposed.values_mut().next().unwrap().on_host = on_host;
                let feed = config_for(&items, &connected_endpoints()).unwrap();
                let tasks = &feed.services[0].tasks;
                assert_eq!(
                    (tasks.len(), tasks.last().unwrap().task_id.as_str()),
                    (expected, "web.2")
                );
            }
        }
    }

    /// Packets to a network that the container is not on yet would leave the node.
    #[test]
    fn config_has_no_tasks_until_gateway_joins_network() {
        let feed = config_for(&items(), &BTreeMap::new()).unwrap();
        assert!(feed.services[0].tasks.is_empty());
        assert!(!feed.services[0].error.is_empty());
        assert!(!feed.hosts["auth"].error.is_empty());
    }

    #[test]
    fn host_name_resolves_to_vip_or_else_tasks() {
        let addresses = |items: &Assignments| {
            config_for(items, &connected_endpoints()).unwrap().hosts["auth"]
                .addresses
                .clone()
        };
        let mut items = items();
        assert_eq!(addresses(&items), [IpAddr::from([10, 0, 1, 3])]);
        let vip = IpAddr::from([10, 0, 1, 2]);
        items.put(ServiceAssignment {
            service_id: "web".into(),
            network_id: "app".into(),
            vips: vec![vip.into()],
            ..ServiceAssignment::default()
        });
        assert_eq!(addresses(&items), [vip]);
    }
}
