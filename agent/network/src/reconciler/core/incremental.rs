//! Updates the data plane's tables and the containers' DNS names without building all entries again.
//!
//! There is only one computation of each. It runs on an excerpt of the assignments (`service_index.rs`), and
//! its entries for the stale names and addresses replace the previous ones.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use skep_dns::{Table, Zone};
use skep_ebpf_loader::{EndpointEntry, ServiceEntry};
use skep_model::Assignments;

use crate::core::endpoint::Endpoints;
use crate::datapath::core::tables::{self, BuildOutput};
use crate::dns::core::container_table::{namespaces, table_with_endpoints};
use crate::overlay::core::backends::Backends;
use crate::overlay::core::entries::{self as overlay, Members, Nodes, OverlayInputs};
use crate::peers::core::health::NodeHealth;
use crate::reconciler::core::service_index::{Keys, ServiceIndex};

#[derive(Default)]
pub struct Incremental {
    index: ServiceIndex,
    /// The keys that have become stale since the last call of [`Self::tables`]. `None` means all keys.
    stale_members: Option<Keys>,
    /// The keys that have become stale since the last call of [`Self::dns`]. `None` means all keys.
    stale_names: Option<Keys>,
    members: Members,
    nodes: Option<KnownNodes>,
}

/// The nodes' entries, and their inputs.
struct KnownNodes {
    nodes: Nodes,
    assignments: Arc<Assignments>,
    tunnel_addresses: BTreeMap<u32, Vec<Ipv4Addr>>,
    mtu: u32,
}

impl Incremental {
    /// Builds the data plane's tables. `inputs` must refer to `assignments`.
    pub fn tables(&mut self, assignments: &Arc<Assignments>, inputs: &tables::Inputs<'_>) -> BuildOutput {
        self.observe(assignments, inputs.overlay.health, inputs.overlay.locals);
        match self.stale_members.replace(Keys::default()) {
            None => self.members = overlay::members(&inputs.overlay, assignments),
            Some(mut stale) => {
                stale.names.clear();
                let part = overlay::members(&inputs.overlay, &self.index.excerpt(&mut stale));
                patch_members(&mut self.members, part, &stale);
            }
        }
        // The loader finds changes fastest in a constant order. Sorting an almost sorted list is cheap.
        self.members
            .endpoints
            .sort_by_key(|entry| (entry.vni, entry.address));
        self.members.services.sort_by_key(|entry| (entry.vni, entry.vip));
        let nodes = self.nodes(assignments, &inputs.overlay);
        tables::build_with(inputs, nodes, self.members.clone())
    }

    /// Builds the DNS table. If keys are returned too, the zones are valid only for these keys, and the
    /// caller must apply the table to its previous one with [`patch_dns`].
    pub fn dns(
        &mut self,
        assignments: &Arc<Assignments>,
        health: &NodeHealth,
        locals: &Endpoints,
    ) -> (Table, Option<Keys>) {
        self.observe(assignments, health, locals);
        let mut stale = self.stale_names.replace(Keys::default());
        let excerpt = stale.as_mut().map(|stale| self.index.excerpt(stale));
        let part: &Assignments = excerpt.as_ref().unwrap_or(&**assignments);
        let backends = Backends {
            assignments: part,
            health,
            locals,
        };
        let endpoints = backends.effective_endpoints();
        let table = table_with_endpoints(assignments, &part.services, &endpoints, &namespaces(locals));
        (table, stale)
    }

    fn observe(&mut self, assignments: &Arc<Assignments>, health: &NodeHealth, locals: &Endpoints) {
        let changed = self.index.update(assignments, health, locals);
        for stale in [&mut self.stale_members, &mut self.stale_names] {
            match (stale.as_mut(), &changed) {
                (Some(keys), Some(changed)) => keys.add(changed.clone()),
                _ => *stale = None,
            }
        }
    }

    fn nodes(&mut self, assignments: &Arc<Assignments>, inputs: &OverlayInputs<'_>) -> Nodes {
        let known = self.nodes.take().filter(|known| {
            known.assignments.peers == assignments.peers
                && known.assignments.swarm == assignments.swarm
                && known.tunnel_addresses == *inputs.tunnel_addresses
                && known.mtu == inputs.mtu
        });
        let known = self.nodes.insert(known.unwrap_or_else(|| KnownNodes {
            nodes: overlay::nodes(inputs),
            assignments: Arc::clone(assignments),
            tunnel_addresses: inputs.tunnel_addresses.clone(),
            mtu: inputs.mtu,
        }));
        // The session reuses old assignments, but only if nothing refers to them.
        known.assignments = Arc::clone(assignments);
        known.nodes.clone()
    }
}

/// Replaces the entries of the stale addresses, and of all local endpoints.
fn patch_members(members: &mut Members, part: Members, stale: &Keys) {
    let is_stale = |entry: &EndpointEntry| entry.local.is_some() || stale.addresses.contains(&entry.address);
    members.endpoints.retain(|entry| !is_stale(entry));
    members
        .endpoints
        .extend(part.endpoints.into_iter().filter(is_stale));
    let is_stale = |entry: &ServiceEntry| stale.addresses.contains(&entry.vip);
    members.services.retain(|entry| !is_stale(entry));
    members
        .services
        .extend(part.services.into_iter().filter(is_stale));
}

/// Replaces the clients, and the zones' entries for the stale keys. See [`Incremental::dns`].
pub fn patch_dns(table: &mut Table, part: Table, stale: &Keys) {
    let Table { clients, networks } = part;
    table.clients = clients;
    for (id, part) in networks {
        let Zone {
            name,
            names,
            reverse,
            starting,
            audiences,
            is_audited,
        } = part;
        let zone = table.networks.entry(id).or_default();
        zone.name = name;
        zone.is_audited = is_audited;
        patch_map(&mut zone.names, names, &stale.names);
        patch_map(&mut zone.starting, starting, &stale.names);
        patch_map(&mut zone.reverse, reverse, &stale.addresses);
        patch_map(&mut zone.audiences, audiences, &stale.addresses);
    }
}

fn patch_map<K: Ord, V>(map: &mut BTreeMap<K, V>, part: BTreeMap<K, V>, stale: &BTreeSet<K>) {
    for key in stale {
        map.remove(key);
    }
    map.extend(part.into_iter().filter(|(key, _)| stale.contains(key)));
}

#[cfg(test)]
mod tests;
