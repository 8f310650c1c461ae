//! Finds the names and addresses that a change may affect, and the services that use them.
//!
//! A *group* is a service with its endpoints on all networks. All plain containers form one more group. The
//! entries for a name or an address depend only on the groups that use it, and on [`has_same_settings`].

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;
use std::net::IpAddr;
use std::sync::Arc;

use skep_model::{Assignments, ServiceId, WorkloadAssignment};

use crate::core::endpoint::Endpoints;
use crate::core::name_hash::hash64;
use crate::dns::core::container_table::key;
use crate::peers::core::health::NodeHealth;

/// DNS names and addresses, on any network.
#[derive(Debug, Clone, Default)]
pub struct Keys {
    pub names: BTreeSet<String>,
    pub addresses: BTreeSet<IpAddr>,
}

impl Keys {
    pub fn add(&mut self, other: Keys) {
        self.names.extend(other.names);
        self.addresses.extend(other.addresses);
    }

    fn hashes(&self) -> impl Iterator<Item = u64> {
        let addresses = self.addresses.iter().map(|address| hash64(&address.to_string()));
        self.names.iter().map(|name| hash64(name)).chain(addresses)
    }
}

/// The keys of a group's items in the assignments.
#[derive(Debug, Default)]
struct Group {
    services: BTreeSet<String>,
    endpoints: BTreeSet<String>,
}

impl Group {
    /// The names and addresses that the group uses, whatever the state of its endpoints is.
    fn keys(&self, assignments: &Assignments) -> Keys {
        let mut keys = Keys::default();
        for service in self.services.iter().map(|id| &assignments.services[id]) {
            for name in once(&service.name).chain(&service.aliases) {
                keys.names.extend([key(name), key(&format!("tasks.{name}"))]);
            }
            keys.addresses.extend(service.vips.iter().map(|vip| vip.ip()));
        }
        for endpoint in self.endpoints.iter().map(|id| &assignments.endpoints[id]) {
            for name in endpoint.names.iter().map(|name| key(name)) {
                // A plain container loses its name `web.NETWORK` to a service with the name `web`.
                if endpoint.service_id.is_empty() {
                    let prefixes = name.match_indices('.').map(|(at, _)| name[..at].to_string());
                    keys.names.extend(prefixes);
                }
                keys.names.insert(name);
            }
            keys.addresses
                .extend(endpoint.addresses.iter().map(|address| address.ip()));
        }
        keys
    }
}

/// The inputs of the last update, and their groups.
#[derive(Debug, Default)]
pub struct ServiceIndex {
    assignments: Arc<Assignments>,
    health: NodeHealth,
    locals: Endpoints,
    groups: BTreeMap<ServiceId, Group>,
    /// The hash of each name and address, with each group that uses it. A collision only enlarges an excerpt.
    users: BTreeSet<(u64, ServiceId)>,
}

impl ServiceIndex {
    /// Returns the keys whose entries may have changed since the last call, or `None` if all may have.
    ///
    /// The changes come from a comparison of the inputs, so that none can be missed.
    pub fn update(
        &mut self,
        assignments: &Arc<Assignments>,
        health: &NodeHealth,
        locals: &Endpoints,
    ) -> Option<Keys> {
        let old = std::mem::replace(&mut self.assignments, Arc::clone(assignments));
        let mut stale = Keys::default();
        let mut is_partial = self.health.self_index == health.self_index;
        if !Arc::ptr_eq(&old, assignments) {
            is_partial &= has_same_settings(&old, assignments);
            self.regroup(&old, assignments, &mut stale);
        }
        let mut nodes = BTreeSet::new();
        if self.health != *health {
            nodes = changed_nodes(&self.health, health);
            self.health = health.clone();
        }
        if self.locals != *locals {
            nodes.insert(health.self_index);
            let both = self.locals.values().chain(locals.values());
            stale.addresses.extend(both.flat_map(|local| local.addresses()));
            self.locals = locals.clone();
        }
        if !nodes.is_empty() {
            let endpoints = assignments.endpoints.values();
            let affected = endpoints.filter(|endpoint| nodes.contains(&endpoint.node_index));
            for id in BTreeSet::from_iter(affected.map(|endpoint| &endpoint.service_id)) {
                stale.add(self.groups[id].keys(assignments));
            }
        }
        is_partial.then_some(stale)
    }

    /// Updates the groups that differ, and adds their old and new keys to `stale`.
    fn regroup(&mut self, old: &Assignments, new: &Assignments, stale: &mut Keys) {
        let [old_services, new_services] = differences(&old.services, &new.services);
        let [old_endpoints, new_endpoints] = differences(&old.endpoints, &new.endpoints);
        let services = old_services.iter().chain(&new_services);
        let endpoints = old_endpoints.iter().chain(&new_endpoints);
        let mut changed: BTreeSet<ServiceId> = services.map(|(_, item)| item.service_id.clone()).collect();
        changed.extend(endpoints.map(|(_, item)| item.service_id.clone()));
        for id in &changed {
            let keys = self.group(id).keys(old);
            for hash in keys.hashes() {
                self.users.remove(&(hash, id.clone()));
            }
            stale.add(keys);
        }
        for (id, service) in old_services {
            self.group(&service.service_id).services.remove(id);
        }
        for (id, service) in new_services {
            self.group(&service.service_id).services.insert(id.clone());
        }
        for (id, endpoint) in old_endpoints {
            self.group(&endpoint.service_id).endpoints.remove(id);
        }
        for (id, endpoint) in new_endpoints {
            self.group(&endpoint.service_id).endpoints.insert(id.clone());
        }
        for id in &changed {
            let group = self.group(id);
            let keys = group.keys(new);
            if group.services.is_empty() && group.endpoints.is_empty() {
                self.groups.remove(id);
            }
            self.users.extend(keys.hashes().map(|hash| (hash, id.clone())));
            stale.add(keys);
        }
    }

    fn group(&mut self, id: &ServiceId) -> &mut Group {
        self.groups.entry(id.clone()).or_default()
    }

    /// Returns the groups that use a key in `stale`, and this node's attachments. They give the same entries
    /// for these keys as all assignments. Adds the keys whose entries depend on a stale one.
    pub fn excerpt(&self, stale: &mut Keys) -> Assignments {
        let all = &self.assignments;
        let mut users = self.users_of(stale);
        if users.contains(ServiceId::NONE) {
            stale.add(self.groups[ServiceId::NONE].keys(all));
            users = self.users_of(stale);
        }
        let mut excerpt = Assignments {
            attachments: all.attachments.clone(),
            ..Assignments::default()
        };
        for group in users.into_iter().map(|id| &self.groups[id]) {
            for id in &group.services {
                excerpt.services.insert(id.clone(), all.services[id].clone());
            }
            for id in &group.endpoints {
                excerpt.endpoints.insert(id.clone(), all.endpoints[id].clone());
            }
        }
        excerpt
    }

    fn users_of(&self, keys: &Keys) -> BTreeSet<&ServiceId> {
        let mut users = BTreeSet::new();
        for hash in keys.hashes() {
            let following = self.users.range((hash, ServiceId::new())..);
            users.extend(following.take_while(|user| user.0 == hash).map(|user| &user.1));
        }
        users
    }
}

/// Whether the inputs that all groups share are equal.
fn has_same_settings(old: &Assignments, new: &Assignments) -> bool {
    let self_index = |assignments: &Assignments| assignments.swarm.as_ref().map(|swarm| swarm.self_index);
    old.networks == new.networks
        && self_index(old) == self_index(new)
        && old.attachments.keys().eq(new.attachments.keys())
        && with_egress_rules(old).eq(with_egress_rules(new))
}

/// The local workloads with egress rules. These rules decide who may resolve the gateway's names.
fn with_egress_rules(assignments: &Assignments) -> impl Iterator<Item = &WorkloadAssignment> {
    let tasks = assignments.tasks.values();
    let workloads = tasks.filter_map(|task| task.workload.as_ref());
    workloads.filter(|workload| workload.egress.is_some())
}

/// The indexes of the nodes whose health differs.
fn changed_nodes(old: &NodeHealth, new: &NodeHealth) -> BTreeSet<u32> {
    let NodeHealth {
        self_index: _,
        alive,
        silent,
        // Only published ports tell these nodes from the other silent nodes.
        unreachable: _,
        withdrawn,
    } = new;
    let mut nodes = &old.silent ^ silent;
    let alive = differences(&old.alive, alive).into_iter().flatten();
    nodes.extend(alive.map(|(node, _)| *node));
    let withdrawn = differences(&old.withdrawn, withdrawn).into_iter().flatten();
    nodes.extend(withdrawn.map(|(node, _)| *node));
    nodes
}

/// Returns the entries that only `old` has, and those that only `new` has. A changed entry is in both lists.
fn differences<'a, K: Ord, V: PartialEq>(
    old: &'a BTreeMap<K, V>,
    new: &'a BTreeMap<K, V>,
) -> [Vec<(&'a K, &'a V)>; 2] {
    let (mut removed, mut added) = (Vec::new(), Vec::new());
    let mut old = old.iter().peekable();
    for entry in new {
        while let Some(gone) = old.next_if(|other| other.0 < entry.0) {
            removed.push(gone);
        }
        let previous = old.next_if(|other| other.0 == entry.0);
        if previous.is_none_or(|previous| previous.1 != entry.1) {
            removed.extend(previous);
            added.push(entry);
        }
    }
    removed.extend(old);
    [removed, added]
}
