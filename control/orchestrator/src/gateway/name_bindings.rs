//! Binds a name in a service's route labels to the service's own stack, once the name has resolved there. A
//! bound name is never looked up in another stack.
//!
//! A host name, middleware or load balancer is looked up in its own stack first, and then in other stacks.
//! Without a binding, removing a stack's `auth` service would send that stack's authentication requests to an
//! `auth` service in another stack. With a binding, the route fails closed. A name that never resolved in its
//! own stack is not bound, so stacks can share a service on purpose. Services without a stack count as one
//! stack.

use std::collections::BTreeSet;

use skep_model::RouteNameKind::{Host, LoadBalancer, Middleware};
use skep_model::*;

use super::host_names::{hostname_of, hosts_in_labels, name_splits, stack_of};
use super::{exports_middlewares, is_exposed, is_gateway, is_strict};
use crate::state::{By, ClusterState, networks_of};

/// The max length of a host name, including its final dot, as in DNS. The limit matters because each dot in a
/// name adds a key to the index of services.
const MAX_HOST_NAME_LEN: usize = 254;

/// Updates the bindings after the service `id` was created or got a new spec.
pub fn update(state: &mut ClusterState, id: &ServiceId) {
    let Some(changed) = state.services.get(id) else {
        return;
    };
    let mut affected = BTreeSet::from([id.clone()]);
    if is_gateway(&changed.spec) {
        // The gateway's settings decide which services' route labels take effect. So a change to the gateway
        // may change the bindings of any service.
        affected.extend(state.services.keys().cloned());
    }
    for key in defined_keys(&changed.spec) {
        let users = state.services.by(By::RefersTo, &key);
        affected.extend(
            users
                .filter(|user| is_same_stack(user, changed))
                .map(|user| user.id.clone()),
        );
    }
    for id in affected {
        let Some(service) = state.services.get(&id) else {
            continue;
        };
        let names = bindings(state, service);
        if names != service.bound_names
            && let Some(mut service) = state.services.edit(&id)
        {
            service.bound_names = names;
        }
    }
}

/// Returns the host names, middlewares and load balancers that a service defines. They are its keys in the
/// index [`By::Defines`].
pub fn defined_keys(spec: &ServiceSpec) -> BTreeSet<String> {
    let aliases = networks_of(spec).iter().flat_map(|network| &network.aliases);
    let hosts = aliases
        .chain([&spec.name])
        .chain(hostname_of(spec))
        .map(|name| name.to_ascii_lowercase());
    hosts.chain(definitions(spec).map(|(_, name)| name)).collect()
}

/// Returns the names that a service's route labels may refer to. They are its keys in the index
/// [`By::RefersTo`].
pub fn referenced_keys(spec: &ServiceSpec) -> BTreeSet<String> {
    references(spec)
        .iter()
        .flat_map(keys)
        .map(str::to_string)
        .collect()
}

/// Returns the names in the service's route labels that are *bound*, so that they resolve only in the
/// service's own stack. Names in the previous spec stay bound, in case of a rollback. A name is also bound if
/// another service of the stack has bound it.
fn bindings(state: &ClusterState, service: &Service) -> Vec<RouteName> {
    if is_gateway(&service.spec) {
        return Vec::new();
    }
    let is_bound = |name: &RouteName| {
        service.bound_names.binary_search(name).is_ok()
            || keys(name).into_iter().any(|key| {
                let mut owners = state.services.by(By::Defines, key);
                let mut users = state.services.by(By::RefersTo, key);
                owners.any(|owner| provides(state, owner, service, name))
                    || users.any(|user| {
                        user.bound_names.binary_search(name).is_ok() && is_same_stack(user, service)
                    })
            })
    };
    let specs = service.previous_spec.iter().chain([&service.spec]);
    let names: BTreeSet<RouteName> = specs.flat_map(references).collect();
    names.into_iter().filter(is_bound).collect()
}

/// Whether the service `owner` defines `name`, which appears in the labels of the service `user`. A
/// definition counts only if `owner` is in the same stack as `user`, or if `owner` is the gateway and the
/// name is a middleware such as `auth@file`.
fn provides(state: &ClusterState, owner: &Service, user: &Service, name: &RouteName) -> bool {
    let (bare, provider) = split_provider(&name.name);
    let is_defined =
        || definitions(&owner.spec).any(|(kind, defined)| kind == name.kind() && defined == bare);
    match name.kind() {
        // A name with another provider, such as `auth@file`, refers to a middleware that the gateway's own
        // labels define.
        Middleware if is_gateway(&owner.spec) => !matches!(provider, "" | "swarm" | "docker") && is_defined(),
        _ if !is_same_stack(owner, user) => false,
        Middleware => is_defined() && exports_middlewares(&owner.spec.labels, is_strict(state)),
        LoadBalancer => is_defined() && is_exposed(&owner.spec.labels, is_strict(state)),
        Host => has_host_name(state, &owner.spec, &user.spec, &name.name),
    }
}

fn has_host_name(state: &ClusterState, owner: &ServiceSpec, user: &ServiceSpec, host: &str) -> bool {
    name_splits(host).into_iter().any(|(bare, network_name)| {
        let is_full_name = owner.name.eq_ignore_ascii_case(bare);
        networks_of(owner).iter().any(|attached| {
            let network = state.networks.get(&attached.target);
            let network_matches = network.is_some_and(|network| {
                !network.spec.is_node_local()
                    && network_name.is_none_or(|name| network.spec.name.eq_ignore_ascii_case(name))
            });
            let is_shared = networks_of(user)
                .iter()
                .any(|user_network| user_network.target == attached.target);
            let has_name = is_full_name
                || attached
                    .aliases
                    .iter()
                    .chain(hostname_of(owner))
                    .any(|alias| alias.eq_ignore_ascii_case(bare));
            network_matches && ((is_shared && has_name) || (is_full_name && network_name.is_none()))
        })
    })
}

fn is_same_stack(left: &Service, right: &Service) -> bool {
    stack_of(&left.spec) == stack_of(&right.spec)
}

/// Returns the keys in [`By::Defines`] under which a definition of `name` may be found.
fn keys(name: &RouteName) -> Vec<&str> {
    match name.kind() {
        Host => name_splits(&name.name)
            .into_iter()
            .map(|(bare, _)| bare)
            .collect(),
        Middleware | LoadBalancer => vec![split_provider(&name.name).0],
    }
}

fn split_provider(reference: &str) -> (&str, &str) {
    let (name, provider) = reference.split_once('@').unwrap_or((reference, ""));
    (name.trim(), provider.trim())
}

/// Splits `traefik.http.SECTION.NAME.OPTION` into its last three parts. The key is in lower case.
fn split_key(key: &str) -> Option<(&str, &str, &str)> {
    let rest = key
        .strip_prefix("traefik.http.")
        .or_else(|| key.strip_prefix("skep.http."))?;
    let (section, rest) = rest.split_once('.')?;
    let (name, option) = rest.split_once('.')?;
    Some((section, name, option))
}

fn definitions(spec: &ServiceSpec) -> impl Iterator<Item = (RouteNameKind, String)> {
    spec.labels
        .keys()
        .filter_map(|key| match split_key(&key.to_lowercase())? {
            ("middlewares", name, _) => Some((Middleware, name.to_string())),
            ("services", name, _) => Some((LoadBalancer, name.to_string())),
            _ => None,
        })
}

fn references(spec: &ServiceSpec) -> Vec<RouteName> {
    let reference = |kind: RouteNameKind, name: &str| RouteName {
        kind: kind.into(),
        name: name.trim().to_lowercase(),
    };
    let hosts = hosts_in_labels(&spec.labels).filter(|host| host.len() <= MAX_HOST_NAME_LEN);
    let mut all: Vec<RouteName> = hosts.map(|host| reference(Host, &host)).collect();
    for (key, value) in &spec.labels {
        let kind = match split_key(&key.to_lowercase()) {
            Some(("routers", _, "middlewares") | ("middlewares", _, "chain.middlewares")) => Middleware,
            Some(("routers", _, "service") | ("middlewares", _, "errors.service")) => LoadBalancer,
            _ => continue,
        };
        all.extend(value.split(',').map(|name| reference(kind, name)));
    }
    all
}
