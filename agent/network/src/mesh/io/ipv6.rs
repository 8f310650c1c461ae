//! Gives running containers an IPv6 address on the ingress network while their service accepts IPv6 clients.
//! Warns about such services if they listen only on IPv4. `control/orchestrator/src/network/ingress_ipv6.rs`
//! chooses the services and the addresses.

use std::collections::{BTreeMap, BTreeSet};

use skep_host::error_format::chain;
use skep_model::Assignments;
use skep_model::ingress_ipv6::derive;

use crate::core::endpoint::ConnectedEndpoint;
use crate::core::ports::Port;
use crate::core::problems::Problems;
use crate::io::listener_watch::{Containers, ListenerWatch};
use crate::io::namespace;
use crate::links::core::interfaces::Snapshot;
use crate::links::io::netlink::Links;
use crate::mesh::core::ipv6::{Backend, backends, ipv4_only_warnings, ipv6_refused_warning};
use crate::mesh::io::listeners::ipv4_only_ports;

pub struct IngressIpv6 {
    /// Whether each endpoint has its IPv6 address on the ingress network, by interface index. `None` means
    /// unknown.
    configured: BTreeMap<u32, Option<bool>>,
    /// The target ports on which one local task of each service listens only for IPv4, by the service's name.
    ipv4_only: ListenerWatch<BTreeSet<Port>>,
}

impl IngressIpv6 {
    /// `existing` has the endpoints that are already connected. It is unknown whether they have their IPv6
    /// addresses, because an earlier agent process may have added them.
    pub fn new(existing: &BTreeMap<String, ConnectedEndpoint>) -> Self {
        Self {
            configured: existing.values().map(|local| (local.ifindex, None)).collect(),
            ipv4_only: ListenerWatch::new(ipv4_only_ports),
        }
    }

    /// Adds and removes the containers' IPv6 addresses, and returns a copy of `locals` that includes these
    /// addresses. Call this before updating the data plane, so that no client reaches a new task before the
    /// task has its address.
    pub async fn sync(
        &mut self,
        assignments: &Assignments,
        locals: &BTreeMap<String, ConnectedEndpoint>,
        links: &Links,
        snapshot: &Snapshot,
        problems: &mut Problems,
    ) -> BTreeMap<String, ConnectedEndpoint> {
        // Configure only interfaces that are up. Docker disables IPv6 on a container's interface before it
        // sets the interface up, which would remove an address that was added earlier.
        let running = snapshot.links.iter().filter(|link| link.running);
        let running: BTreeSet<u32> = running.map(|link| link.index).collect();
        self.configured.retain(|ifindex, _| running.contains(ifindex));
        let mut samples = Containers::new();
        for backend in backends(assignments, locals) {
            if !running.contains(&backend.local.ifindex) {
                continue;
            }
            let name = &backend.service.service_name;
            let enabled = backend.service.has_ipv6 && !backend.disables_ipv6();
            if enabled {
                let sample = || (backend.local.namespace.clone(), backend.target_ports());
                samples.entry(name.clone()).or_insert_with(sample);
            } else if backend.service.has_ipv6 {
                problems.push(ipv6_refused_warning(name, "has the sysctl disable_ipv6"));
            }
            if backend.local.address_v6.is_none() {
                problems.extend(self.configure(&backend, enabled, links).await.err());
            }
        }
        for (service, ports) in self.ipv4_only.sync(samples) {
            problems.extend(ipv4_only_warnings(&service, &ports));
        }
        let mut locals = locals.clone();
        for local in locals.values_mut() {
            if self.configured.get(&local.ifindex) == Some(&Some(true)) {
                local.address_v6 = Some(derive(local.address));
            }
        }
        locals
    }

    async fn configure(&mut self, backend: &Backend<'_>, enabled: bool, links: &Links) -> Result<(), String> {
        let state = self
            .configured
            .entry(backend.local.ifindex)
            .or_insert(Some(false));
        if *state == Some(enabled) {
            return Ok(());
        }
        let result = links.set_ingress_ipv6(backend.local, enabled).await;
        *state = result.is_ok().then_some(enabled);
        match result {
            Err(error) if namespace::is_mounted(&backend.local.namespace) => {
                let name = &backend.service.service_name;
                Err(format!(
                    "cannot configure IPv6 in a task of service {name}: {}",
                    chain(&error)
                ))
            }
            _ => Ok(()),
        }
    }
}
