//! Decides which services get an HTTP route, and which networks the gateway joins to reach them. Managers
//! treat the gateway as a service with the image `skep-builtin:gateway` and one task on each node.
//! `gateway/host_names.rs` resolves host names in labels. `gateway/host_network.rs` handles services on the
//! network `host`. The crate `ingress/routing/` interprets everything else in the labels.
//!
//! The gateway's tasks join networks while they run, so a new route restarts no task.

mod host_names;
pub(crate) mod host_network;
pub(super) mod name_bindings;

use std::cell::LazyCell;
use std::collections::BTreeSet;

use skep_model::gateway::IMAGE;
use skep_model::*;

use super::host_network::is_on_host;
use super::state::*;
use host_names::HostIndex;
pub use host_names::stack_of;

/// A label of the gateway service that says whether Traefik labels need `traefik.enable=true`. If it is
/// false, the gateway serves any service with router labels. The default is true, so removing the label
/// exposes no service.
pub const STRICT_LABEL: &str = "skep.gateway.strict";
/// This label marks a secret that holds a gateway certificate and its private key.
pub const CERTIFICATE_LABEL: &str = "skep.gateway.certificate";
/// This label marks a config that holds the key authorization for an ACME challenge (RFC 8555, 8.1). The
/// label's value is the domain.
pub const CHALLENGE_LABEL: &str = "skep.gateway.challenge";
/// This label marks a secret that holds the swarm's ACME account. The label's value is the address of the
/// ACME server. The secret never leaves the managers.
pub const ACCOUNT_LABEL: &str = "skep.gateway.account";
/// This label marks a secret that holds the private key for a pending certificate order. The label's value
/// lists the ordered names.
pub const ORDER_LABEL: &str = "skep.gateway.order";
/// This label marks a secret that holds the DNS provider of a domain, with its credentials. The label's value
/// is the domain. The secret never leaves the managers.
pub const DNS_CHALLENGE_LABEL: &str = "skep.gateway.dns-challenge";

/// These labels choose the network on which the gateway reaches a service. They are in order of precedence.
/// The `traefik.*` names come from Traefik's pkg/provider/docker/config.go.
const NETWORK_LABELS: [&str; 3] = [
    "skep.http.network",
    "traefik.swarm.network",
    "traefik.docker.network",
];
/// The prefixes of the labels that the gateway reads.
const LABEL_PREFIXES: [&str; 2] = [SKEP_HTTP_PREFIX, "traefik."];
const SKEP_HTTP_PREFIX: &str = "skep.http.";
const MIDDLEWARES_PREFIX: &str = "skep.http.middlewares.";
const TRAEFIK_ROUTERS_PREFIX: &str = "traefik.http.routers.";

pub fn is_gateway(spec: &ServiceSpec) -> bool {
    spec.task.container.image == IMAGE
}

pub fn is_gateway_task(task: &Task) -> bool {
    task.spec.container.image == IMAGE
}

/// Returns the gateway service, or `None` if the gateway is off.
pub fn gateway(state: &ClusterState) -> Option<&Service> {
    state.services.marked(By::Gateway).next().map(|s| &**s)
}

/// Whether Traefik labels need `traefik.enable=true` to take effect (see [`STRICT_LABEL`]). Also true if the
/// gateway is off.
pub fn is_strict(state: &ClusterState) -> bool {
    let value = gateway(state).and_then(|gateway| label(&gateway.spec.labels, STRICT_LABEL));
    !matches!(value, Some("0" | "f" | "F" | "false" | "FALSE" | "False"))
}

/// Whether a service's labels request a route. The gateway applies the same rules in
/// `ingress/routing/src/labels.rs`.
pub fn is_exposed(labels: &Labels, is_strict: bool) -> bool {
    has_skep_route(labels)
        || is_enabled(labels).unwrap_or_else(|| {
            !is_strict
                && labels
                    .keys()
                    .any(|key| starts_with_ignore_case(key, TRAEFIK_ROUTERS_PREFIX))
        })
}

/// Whether Skep's own labels request a route. Unlike Traefik's labels, they cannot be meant for another
/// proxy.
pub fn has_skep_route(labels: &Labels) -> bool {
    labels.keys().any(|key| {
        starts_with_ignore_case(key, SKEP_HTTP_PREFIX) && !starts_with_ignore_case(key, MIDDLEWARES_PREFIX)
    })
}

/// Whether routers may use the middlewares that are defined in this service's labels.
fn exports_middlewares(labels: &Labels, is_strict: bool) -> bool {
    let has_skep_labels = labels
        .keys()
        .any(|key| starts_with_ignore_case(key, SKEP_HTTP_PREFIX));
    has_skep_labels || is_enabled(labels).unwrap_or(!is_strict)
}

/// The value of the label `traefik.enable`.
pub fn is_enabled(labels: &Labels) -> Option<bool> {
    label(labels, "traefik.enable").map(|value| matches!(value, "1" | "t" | "T" | "true" | "TRUE" | "True"))
}

/// Compares the start of a label's key, ignoring case.
pub(super) fn starts_with_ignore_case(key: &str, prefix: &str) -> bool {
    key.get(..prefix.len())
        .is_some_and(|start| start.eq_ignore_ascii_case(prefix))
}

/// Looks up a label, ignoring the case of its key.
fn label<'a>(labels: &'a Labels, key: &str) -> Option<&'a str> {
    let found = labels
        .iter()
        .find(|(written, _)| written.eq_ignore_ascii_case(key));
    found.map(|(_, value)| value.trim())
}

/// Chooses the overlay network on which the gateway reaches a service. A label can name the network, with or
/// without the stack's prefix. The default is the service's first overlay network.
pub fn network_of<'a>(state: &'a ClusterState, spec: &ServiceSpec) -> Option<&'a Network> {
    let networks = networks_of(spec).iter();
    let networks = networks.filter_map(|attachment| state.networks.get(&attachment.target));
    let networks: Vec<&Network> = networks
        .map(|network| &**network)
        .filter(|network| !network.spec.is_node_local())
        .collect();
    let hint = NETWORK_LABELS.iter().find_map(|key| label(&spec.labels, key));
    let stack = stack_of(spec);
    let matches_hint = |network: &&&Network| {
        let name = &network.spec.name;
        hint.is_some_and(|hint| {
            *name == compose_names::network(hint)
                || *name == compose_names::network(&format!("{stack}_{hint}"))
        })
    };
    networks.iter().find(matches_hint).or(networks.first()).copied()
}

/// The networks that gateway tasks must join to reach their backends. Backends include authentication
/// services that labels refer to.
pub fn required_networks(state: &ClusterState) -> BTreeSet<&NetworkId> {
    let is_strict = is_strict(state);
    let mut networks = route_networks(state, is_strict);
    let host_index = build_host_index(state, networks.clone());
    for service in state.services.values() {
        let spec = &service.spec;
        let hosts = match is_gateway(spec) {
            true => host_index.resolve_for_gateway(spec),
            false if exports_middlewares(&spec.labels, is_strict) => host_index.resolve_for_service(service),
            false => continue,
        };
        let host_networks = hosts
            .values()
            .filter_map(|host| state.networks.get(&host.network_id));
        networks.extend(host_networks.map(|network| &network.id));
    }
    networks
}

fn route_networks(state: &ClusterState, is_strict: bool) -> BTreeSet<&NetworkId> {
    let exposed = state.services.values().map(|service| &service.spec);
    let exposed = exposed.filter(|spec| !is_gateway(spec) && is_exposed(&spec.labels, is_strict));
    exposed
        .filter_map(|spec| Some(&network_of(state, spec)?.id))
        .collect()
}

/// Builds the index of host names for `networks` and for all networks that gateway tasks are still connected
/// to. The gateway's resolver sees the names on those networks too.
fn build_host_index<'a>(state: &'a ClusterState, mut networks: BTreeSet<&'a NetworkId>) -> HostIndex<'a> {
    let tasks = state.tasks.marked(By::Gateway).filter(|task| !has_ended(task));
    networks.extend(
        tasks
            .flat_map(|task| &task.networks)
            .map(|network| &network.network_id),
    );
    HostIndex::new(state, networks)
}

/// Whether a service or container other than the gateway uses the network. The gateway stays on a network
/// while anything else uses it, so open connections survive the removal of a route.
pub fn is_network_in_use(state: &ClusterState, network_id: &NetworkId) -> bool {
    let uses_network =
        |spec: &ServiceSpec| !is_gateway(spec) && networks_of(spec).iter().any(|on| on.target == network_id);
    state
        .services
        .by(By::Network, network_id)
        .any(|service| uses_network(&service.spec))
        || state.attachments.by(By::Network, network_id).next().is_some()
        || state
            .tasks
            .by(By::Network, network_id)
            .any(|task| !is_gateway_task(task))
}

/// Builds the route assignments, which describe the gateway and every service that has gateway labels.
/// Includes services that currently have no route, so that `skep gateway on --dry-run` can preview other
/// settings.
pub fn routes(state: &ClusterState) -> Assignments {
    let mut assignments = Assignments::default();
    let host_index = build_host_index(state, route_networks(state, is_strict(state)));
    if let Some(gateway) = gateway(state) {
        assignments.put(GatewayAssignment {
            service_id: gateway.id.clone(),
            labels: gateway.spec.labels.clone(),
            hosts: host_index.resolve_for_gateway(&gateway.spec),
        });
    }
    let mesh_ports = LazyCell::new(|| host_network::mesh_ports(state));
    for service in state.services.values() {
        let spec = &service.spec;
        let labels = gateway_labels(&service.spec.labels);
        if labels.is_empty() || is_gateway(spec) {
            continue;
        }
        let is_on_host = is_on_host(state, spec);
        let network = network_of(state, spec).filter(|_| is_exposed(&labels, false));
        let conflict = is_on_host.then(|| host_network::port_conflict(spec, &mesh_ports));
        assignments.put(ExposedServiceAssignment {
            service_id: service.id.clone(),
            name: spec.name.clone(),
            labels,
            network_id: network.map(|network| network.id.clone()).unwrap_or_default(),
            stack: stack_of(spec).to_string(),
            hosts: host_index.resolve_for_service(service),
            bound_middlewares: bound_names(service, RouteNameKind::Middleware),
            bound_load_balancers: bound_names(service, RouteNameKind::LoadBalancer),
            on_host: conflict.map(|conflict| HostNetworkBackends {
                tasks: serving(state, &service.id)
                    .filter_map(|task| host_network::host_task(state, task))
                    .collect(),
                error: conflict.unwrap_or_default(),
            }),
        });
    }
    assignments
}

fn bound_names(service: &Service, kind: RouteNameKind) -> Vec<String> {
    let names = service.bound_names.iter().filter(|name| name.kind() == kind);
    names.map(|name| name.name.clone()).collect()
}

/// Builds the assignments for a node that runs a gateway task: routes, certificates, and responses to ACME
/// challenges.
pub fn assignments(state: &ClusterState) -> Assignments {
    let mut assignments = routes(state);
    for secret in state.secrets.values() {
        if secret.spec.labels.contains_key(CERTIFICATE_LABEL) {
            assignments.put(CertificateAssignment {
                id: secret.id.clone(),
                name: secret.spec.name.clone(),
                pem: secret.spec.data.clone(),
            });
        }
    }
    for config in state.configs.values() {
        if let Some(domain) = config.spec.labels.get(CHALLENGE_LABEL) {
            assignments.put(ChallengeAssignment {
                id: config.id.clone(),
                domain: domain.clone(),
                authorization: String::from_utf8_lossy(&config.spec.data).into_owned(),
            });
        }
    }
    assignments
}

/// Returns the name of a secret in the spec that holds the key of an ACME account or order, or the
/// credentials of a DNS provider. No task may get such a secret.
pub fn forbidden_secret<'a>(state: &'a ClusterState, spec: &ContainerSpec) -> Option<&'a str> {
    let referenced = spec.secrets.iter();
    let mut referenced = referenced.filter_map(|reference| state.secrets.get(&reference.id));
    let secret = referenced.find(|secret| {
        [ACCOUNT_LABEL, ORDER_LABEL, DNS_CHALLENGE_LABEL]
            .into_iter()
            .any(|label| secret.spec.labels.contains_key(label))
    });
    secret.map(|secret| secret.spec.name.as_str())
}

/// Selects the labels that the gateway reads, ignoring the case of their keys.
fn gateway_labels(labels: &Labels) -> Labels {
    let is_read = |key: &str| {
        LABEL_PREFIXES
            .iter()
            .any(|prefix| starts_with_ignore_case(key, prefix))
    };
    let labels = labels.iter().filter(|(key, _)| is_read(key));
    labels.map(|(key, value)| (key.clone(), value.clone())).collect()
}
