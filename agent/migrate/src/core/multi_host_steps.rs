//! Splits the migration of a multi-host swarm into ordered steps. Workers go first, and the manager that runs
//! the command goes last.
//!
//! A group of services (`service_groups.rs`) runs in one of the two swarms. That swarm must have the group's
//! data, and a host for each of its services (`service_requirements.rs`). Hosts are migrated together if
//! splitting them would leave a group that neither swarm can run. The command executes the first step,
//! rereads the old swarm, and plans again.

use std::collections::BTreeSet;

use skep_model::*;
use skep_orchestrator::state::{ClusterState, node_name};

use super::service_groups::{Group, groups};
use super::service_requirements::{can_run_on, data_hosts, in_both_swarms, may_overlap};
use super::swarmkit::OldTask;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The groups start in Skep, and are removed from Docker Swarm once they run there. They have no
    /// downtime.
    Overlap(Vec<Group>),
    /// The groups stop in Docker Swarm, the hosts (node ids) switch to Skep, and the groups start in Skep.
    /// Either list may be empty.
    Switch {
        hosts: BTreeSet<NodeId>,
        groups: Vec<Group>,
    },
}

/// The progress of a migration.
pub struct MigrationState<'a> {
    /// The current state of the old swarm, translated to Skep's types.
    pub state: &'a ClusterState,
    pub tasks: &'a [OldTask],
    /// All nodes, with their roles and availability as they would be without the migration.
    pub nodes: Vec<Node>,
    /// The nodes that are in Skep.
    pub migrated: BTreeSet<NodeId>,
    /// The ids of the services that Skep has.
    pub imported: BTreeSet<ServiceId>,
    /// The manager that runs the command.
    pub last_node: NodeId,
}

impl MigrationState<'_> {
    /// Returns all remaining steps. `first` is a node that the user wants to migrate next.
    pub fn steps(&self, mut first: Option<&str>) -> Vec<Step> {
        let mut steps = Vec::new();
        let mut moved = self.migrated.clone();
        let mut remaining_groups = self.groups();
        while self.nodes.iter().any(|node| !moved.contains(&node.id)) {
            let after = self.after_next_batch(&moved, &remaining_groups, first.take());
            // Until half of the hosts are migrated, Docker Swarm has more capacity than Skep. So groups of
            // services stay in Docker Swarm until then, if they can.
            let is_half_done = 2 * moved.len() >= self.nodes.len();
            let migrates_early = |group: &mut Group| {
                let is_due = is_half_done || !self.can_stay(group, &after);
                let can_go = !moved.is_empty() && self.missing_node(group, &moved).is_none();
                (is_due && can_go) || !group.services.is_disjoint(&self.imported)
            };
            let (overlapping, stopping): (Vec<Group>, Vec<Group>) = remaining_groups
                .extract_if(.., migrates_early)
                .partition(|group| self.services(group).all(|service| may_overlap(&service.spec)));
            if !overlapping.is_empty() {
                steps.push(Step::Overlap(overlapping));
            }
            steps.extend(stopping.into_iter().map(|group| Step::Switch {
                hosts: BTreeSet::new(),
                groups: vec![group],
            }));
            steps.push(Step::Switch {
                hosts: &after - &moved,
                groups: remaining_groups
                    .extract_if(.., |group| !self.can_stay(group, &after))
                    .collect(),
            });
            moved = after;
        }
        steps
    }

    /// Returns the groups that Docker Swarm can no longer run after `hosts` have also left it.
    pub fn leaving_with(&self, hosts: &BTreeSet<NodeId>) -> Vec<Group> {
        let mut groups = self.groups();
        let gone = hosts | &self.migrated;
        groups.retain(|group| !self.can_stay(group, &gone));
        groups
    }

    /// The nodes that store data of the group's services.
    pub fn data_hosts(&self, group: &Group) -> BTreeSet<NodeId> {
        let hosts = |service| data_hosts(service, self.state, self.tasks);
        self.services(group).flat_map(hosts).collect()
    }

    pub fn services<'a>(&'a self, group: &'a Group) -> impl Iterator<Item = &'a Service> {
        group.services.iter().map(|id| &*self.state.services[id])
    }

    /// The host names of these nodes, for users.
    pub fn names(&self, ids: &BTreeSet<NodeId>) -> String {
        let nodes = self.nodes.iter().filter(|node| ids.contains(&node.id));
        let mut names: Vec<&str> = nodes.map(node_name).collect();
        names.sort_unstable();
        names.join(", ")
    }

    fn groups(&self) -> Vec<Group> {
        let mut groups = groups(self.state);
        let both = in_both_swarms(self.state);
        groups.retain(|group| group.services.is_disjoint(&both));
        groups
    }

    /// Returns the nodes that are not in `moved`, in migration order.
    fn pending_nodes(&self, moved: &BTreeSet<NodeId>) -> Vec<&Node> {
        let mut nodes: Vec<&Node> = self
            .nodes
            .iter()
            .filter(|node| !moved.contains(&node.id))
            .collect();
        nodes.sort_by_key(|&node| (node.id == self.last_node, is_manager(node), node_name(node)));
        nodes
    }

    /// Returns the nodes that will be in Skep after the next batch of hosts is migrated.
    fn after_next_batch(
        &self,
        moved: &BTreeSet<NodeId>,
        groups: &[Group],
        first: Option<&str>,
    ) -> BTreeSet<NodeId> {
        let waiting = self.pending_nodes(moved);
        let choices = waiting.iter().map(|node| {
            let after = self.with_required_nodes(moved, &node.id, groups);
            let has_manager = waiting
                .iter()
                .any(|node| is_manager(node) && after.contains(&node.id));
            let is_other = first != Some(node.id.as_str());
            let has_last_node = after.contains(&self.last_node);
            // Prefer the batch of hosts that starts from the node that the user chose (`first`). After that,
            // prefer a batch without the node that runs the command, then one without a manager, and then the
            // smallest.
            let rank = (is_other, has_last_node, has_manager, after.len());
            (rank, after)
        });
        let best = choices.min_by_key(|(rank, _)| *rank);
        best.map(|(_, after)| after).unwrap_or_default()
    }

    /// Adds `id` to `moved`, and then adds more nodes until every group can run in one of the two swarms.
    fn with_required_nodes(
        &self,
        moved: &BTreeSet<NodeId>,
        id: &NodeId,
        groups: &[Group],
    ) -> BTreeSet<NodeId> {
        let mut after = moved.clone();
        let mut next = Some(id.clone());
        while let Some(id) = next {
            if id == self.last_node {
                return self.nodes.iter().map(|node| node.id.clone()).collect();
            }
            after.insert(id);
            let mut leaving = groups.iter().filter(|group| !self.can_stay(group, &after));
            next = leaving.find_map(|group| self.missing_node(group, &after));
        }
        after
    }

    /// Whether Docker Swarm can run the group without the nodes `gone`.
    fn can_stay(&self, group: &Group, gone: &BTreeSet<NodeId>) -> bool {
        let keeps_a_host = |service: &Service| {
            let hosts = self.nodes.iter().filter(|node| can_run_on(&service.spec, node));
            let hosts: BTreeSet<NodeId> = hosts.map(|node| node.id.clone()).collect();
            hosts.is_empty() || !hosts.is_subset(gone)
        };
        !gone.contains(&self.last_node)
            && self.data_hosts(group).is_disjoint(gone)
            && self.services(group).all(keeps_a_host)
    }

    /// Returns a node that Skep needs in addition to `moved` to run the group.
    fn missing_node(&self, group: &Group, moved: &BTreeSet<NodeId>) -> Option<NodeId> {
        let waiting = self.pending_nodes(moved);
        let data = self.data_hosts(group);
        let for_service = |service: &Service| {
            let spec = &service.spec;
            if self.has_host(spec, moved) || !self.nodes.iter().any(|node| can_run_on(spec, node)) {
                return None;
            }
            let host = waiting.iter().find(|node| can_run_on(spec, node));
            host.or_else(|| waiting.iter().find(|node| is_manager(node)))
        };
        let with_data = waiting.iter().find(|node| data.contains(&node.id));
        let lacking = with_data.or_else(|| self.services(group).find_map(for_service));
        lacking.map(|node| node.id.clone())
    }

    /// Whether one of the `moved` nodes can run the service. Until an old manager has been migrated, a former
    /// worker acts as Skep's manager. That node does not meet the constraint `node.role==worker` during this
    /// time.
    fn has_host(&self, spec: &ServiceSpec, moved: &BTreeSet<NodeId>) -> bool {
        let nodes = || self.nodes.iter().filter(|node| moved.contains(&node.id));
        let hosts: Vec<&Node> = nodes().filter(|node| can_run_on(spec, node)).collect();
        match hosts.as_slice() {
            [] => false,
            [only] if !nodes().any(is_manager) => {
                let mut promoted = Node::clone(only);
                promoted.spec.role = Role::Manager.into();
                can_run_on(spec, &promoted)
            }
            _ => true,
        }
    }
}

fn is_manager(node: &Node) -> bool {
    node.spec.role() == Role::Manager
}
