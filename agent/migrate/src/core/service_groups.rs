//! Finds the groups of stacks and services that must be migrated together. The overlay networks of Docker
//! Swarm and of Skep are not connected, so services that share a network must run in the same swarm.

use std::collections::BTreeSet;
use std::fmt;

use skep_model::{STACK_LABEL, ServiceId};
use skep_orchestrator::state::{ClusterState, networks_of};

/// A set of stacks and standalone services that are connected through overlay networks.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Group {
    /// The titles of the members, such as `stack shop` and `service web`.
    pub members: BTreeSet<String>,
    /// The names of the overlay networks.
    pub networks: BTreeSet<String>,
    /// The ids of the services.
    pub services: BTreeSet<ServiceId>,
}

impl Group {
    pub fn title(&self) -> String {
        join(&self.members)
    }
}

impl fmt::Display for Group {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        match self.networks.is_empty() {
            true => write!(out, "{}", self.title()),
            false => write!(out, "{} (on {})", self.title(), join(&self.networks)),
        }
    }
}

fn join(names: &BTreeSet<String>) -> String {
    Vec::from_iter(names.iter().map(String::as_str)).join(", ")
}

/// Splits the swarm's services into groups. Every service is in exactly one group. The groups are sorted by
/// their members.
pub fn groups(state: &ClusterState) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for service in state.services.values() {
        let member = match service.spec.labels.get(STACK_LABEL) {
            Some(stack) => format!("stack {stack}"),
            None => format!("service {}", service.spec.name),
        };
        let networks = networks_of(&service.spec)
            .iter()
            .filter_map(|attachment| state.networks.get(&attachment.target));
        let overlays = networks.filter(|network| !network.spec.is_node_local());
        let mut group = Group {
            members: BTreeSet::from([member]),
            networks: overlays.map(|network| network.spec.name.clone()).collect(),
            services: BTreeSet::from([service.id.clone()]),
        };
        let overlaps = |other: &mut Group| {
            !other.members.is_disjoint(&group.members) || !other.networks.is_disjoint(&group.networks)
        };
        let overlapping: Vec<Group> = groups.extract_if(.., overlaps).collect();
        for other in overlapping {
            group.members.extend(other.members);
            group.networks.extend(other.networks);
            group.services.extend(other.services);
        }
        groups.push(group);
    }
    groups.sort();
    groups
}
