//! Decides which tasks get new connections through a virtual IP, DNS or the gateway.
//!
//! A *backend* is a task that runs, is not draining, and is on a live node. A task on this node must also be
//! connected to its network. A service without backends falls back on its tasks on *silent* nodes: nodes
//! whose agent is down or unreachable, but whose tasks may still run. If it has none of those either, its
//! virtual IP leads to the starting tasks that DNS already has.
//!
//! Virtual IPs and the gateway also avoid tasks whose Docker Engine is down. `tasks.NAME` keeps them, because the
//! members of a cluster find each other there.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use skep_model::{Assignments, EndpointAssignment, v4};

use crate::core::endpoint::Endpoints;
use crate::peers::core::health::{EngineOutage, NodeHealth};

/// The facts from which backends are chosen.
#[derive(Debug, Clone, Copy)]
pub struct Backends<'a> {
    pub assignments: &'a Assignments,
    pub health: &'a NodeHealth,
    pub locals: &'a Endpoints,
}

impl<'a> Backends<'a> {
    /// The addresses of the tasks that can be reached, by the ids of their service and network.
    pub fn addresses(&self) -> BTreeMap<(&'a str, &'a str), Vec<IpAddr>> {
        let mut backends =
            self.addresses_if(|endpoint| endpoint.resolves_early && self.is_reachable(endpoint));
        // A service's backends replace its starting tasks.
        let (is_backend, is_avoided) = (self.backend_filter(), self.avoided_filter());
        backends.extend(self.addresses_if(|endpoint| is_backend(endpoint) && !is_avoided(endpoint)));
        backends
    }

    /// Returns a predicate that accepts the endpoints that are avoided because their Engine is down.
    pub fn avoided_filter(&self) -> impl Fn(&EndpointAssignment) -> bool {
        let endpoints = self.assignments.endpoints.values();
        let mut outages: BTreeMap<(&str, &str), EngineOutage> = BTreeMap::new();
        if endpoints.clone().any(|endpoint| endpoint.is_engine_down) {
            for endpoint in endpoints.filter(|endpoint| !endpoint.draining && self.is_reachable(endpoint)) {
                let key = (endpoint.network_id.as_str(), endpoint.service_id.as_str());
                outages.entry(key).or_default().count(endpoint.is_engine_down);
            }
        }
        move |endpoint| {
            let key = (endpoint.network_id.as_str(), endpoint.service_id.as_str());
            endpoint.is_engine_down && outages.get(&key).is_some_and(EngineOutage::avoids_affected)
        }
    }

    fn addresses_if(
        &self,
        is_chosen: impl Fn(&EndpointAssignment) -> bool,
    ) -> BTreeMap<(&'a str, &'a str), Vec<IpAddr>> {
        let mut backends: BTreeMap<_, Vec<IpAddr>> = BTreeMap::new();
        let endpoints = self.assignments.endpoints.values();
        for endpoint in endpoints.filter(|endpoint| is_chosen(endpoint)) {
            let key = (endpoint.service_id.as_str(), endpoint.network_id.as_str());
            let addresses = endpoint.addresses.iter().map(|address| address.ip());
            backends.entry(key).or_default().extend(addresses);
        }
        backends
    }

    /// Returns the endpoints for DNS and the gateway, in the order of the assignments. Endpoints that get no
    /// new connections are marked as draining. Only the endpoints that differ from their assignment are
    /// copied.
    pub fn effective_endpoints(&self) -> Vec<Cow<'a, EndpointAssignment>> {
        let is_chosen = self.backend_filter();
        let mut endpoints = Vec::new();
        for assigned in self.assignments.endpoints.values() {
            let mut endpoint = Cow::Borrowed(assigned);
            // Ignore whether the managers mark a standalone container on this node as draining. This node's
            // own state is more recent than theirs.
            if self.assignments.attachments.contains_key(assigned.id.as_str()) {
                endpoint.to_mut().draining = false;
            }
            let draining = !is_chosen(endpoint.as_ref());
            let resolves_early = assigned.resolves_early && self.is_reachable(assigned);
            if (draining, resolves_early) != (endpoint.draining, endpoint.resolves_early) {
                let changed = endpoint.to_mut();
                changed.draining = draining;
                changed.resolves_early = resolves_early;
            }
            endpoints.push(endpoint);
        }
        endpoints
    }

    /// Returns a predicate that accepts the endpoints that get new connections. Normally only reachable
    /// endpoints qualify. If a service has no reachable endpoint on a network, its endpoints on nodes whose
    /// agent is down also qualify.
    fn backend_filter(&self) -> impl Fn(&EndpointAssignment) -> bool {
        let is_preferred = |endpoint: &EndpointAssignment| !endpoint.draining && self.is_reachable(endpoint);
        // `served` lists the services that have a reachable endpoint. It is filled only while some node's
        // agent is down.
        let endpoints = self.assignments.endpoints.values();
        let preferred = endpoints.filter(|endpoint| !self.health.silent.is_empty() && is_preferred(endpoint));
        let served: BTreeSet<(&str, &str)> = preferred
            .filter(|endpoint| !endpoint.service_id.is_empty())
            .map(|endpoint| (endpoint.network_id.as_str(), endpoint.service_id.as_str()))
            .collect();
        move |endpoint| {
            let is_fallback = self.health.silent.contains(&endpoint.node_index)
                && !endpoint.draining
                && !self.health.is_withdrawn(endpoint.node_index, &endpoint.id)
                && !served.contains(&(endpoint.network_id.as_str(), endpoint.service_id.as_str()));
            is_fallback || is_preferred(endpoint)
        }
    }

    /// Whether the endpoint can currently accept connections, as far as this node knows.
    fn is_reachable(&self, endpoint: &EndpointAssignment) -> bool {
        if self.health.is_withdrawn(endpoint.node_index, &endpoint.id) {
            return false;
        }
        if endpoint.node_index != self.health.self_index {
            return self.health.is_alive(endpoint.node_index);
        }
        let address = v4(&endpoint.addresses);
        self.locals
            .values()
            .any(|local| local.network_id == endpoint.network_id && Some(local.address) == address)
    }
}
