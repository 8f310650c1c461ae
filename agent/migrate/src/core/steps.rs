//! Orders the move of a swarm of several hosts into steps. Workers go first, and the manager that runs the command goes last.
//!
//! A group of services (`groups.rs`) runs on one side, and that side must have the group's data and a host for each of its services
//! (`needs.rs`). Hosts move together if no side could run some group while only a part of them has moved. The command takes the first
//! step, reads the old swarm again, and plans again.

use std::collections::BTreeSet;

use skep_model::*;
use skep_orchestrator::state::{ClusterState, node_name};

use super::groups::{Group, groups};
use super::needs::{can_run_on, data_hosts, may_overlap, on_both_sides};
use super::old::OldTask;

type Ids = BTreeSet<String>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The groups start in Skep, and are removed from Docker Swarm when they run there. They do not pause.
    Overlap(Vec<Group>),
    /// The groups stop in Docker Swarm, the hosts (node ids) change sides, and the groups start in Skep. Either list may be empty.
    Switch { hosts: Ids, groups: Vec<Group> },
}

/// How far a move is.
pub struct Sides<'a> {
    /// The translation of what the old swarm has now.
    pub state: &'a ClusterState,
    pub tasks: &'a [OldTask],
    /// All nodes, with the roles and the availability that they have apart from the move.
    pub nodes: Vec<Node>,
    /// The nodes that are in Skep.
    pub moved: Ids,
    /// The ids of the services that Skep has.
    pub imported: Ids,
    /// The manager that runs the command.
    pub last: String,
}

impl Sides<'_> {
    /// All steps that are left. `first` is a node that the user wants to move next.
    pub fn steps(&self, mut first: Option<&str>) -> Vec<Step> {
        let (mut steps, mut moved, mut left) = (Vec::new(), self.moved.clone(), self.groups());
        while self.nodes.iter().any(|node| !moved.contains(&node.id)) {
            let after = self.next(&moved, &left, first.take());
            // Until half of the hosts have moved, Docker Swarm has more room for the tasks.
            let is_half = 2 * moved.len() >= self.nodes.len();
            let goes_ahead = |group: &mut Group| {
                let is_due = is_half || !self.can_stay(group, &after);
                let can_go = !moved.is_empty() && self.lacks(group, &moved).is_none();
                (is_due && can_go) || !group.services.is_disjoint(&self.imported)
            };
            let (overlapping, stopping): (Vec<Group>, Vec<Group>) = left
                .extract_if(.., goes_ahead)
                .partition(|group| self.services(group).all(|service| may_overlap(&service.spec)));
            if !overlapping.is_empty() {
                steps.push(Step::Overlap(overlapping));
            }
            steps.extend(stopping.into_iter().map(|group| Step::Switch {
                hosts: Ids::new(),
                groups: vec![group],
            }));
            steps.push(Step::Switch {
                hosts: &after - &moved,
                groups: left
                    .extract_if(.., |group| !self.can_stay(group, &after))
                    .collect(),
            });
            moved = after;
        }
        steps
    }

    /// The groups that Docker Swarm cannot run once these hosts have left too.
    pub fn leaving_with(&self, hosts: &Ids) -> Vec<Group> {
        let (mut groups, gone) = (self.groups(), hosts | &self.moved);
        groups.retain(|group| !self.can_stay(group, &gone));
        groups
    }

    /// The nodes that have data of the group.
    pub fn data_hosts(&self, group: &Group) -> Ids {
        let hosts = |service| data_hosts(service, self.state, self.tasks);
        self.services(group).flat_map(hosts).collect()
    }

    pub fn services<'a>(&'a self, group: &'a Group) -> impl Iterator<Item = &'a Service> {
        group.services.iter().map(|id| &*self.state.services[id])
    }

    /// The host names of these nodes, for users.
    pub fn names(&self, ids: &Ids) -> String {
        let nodes = self.nodes.iter().filter(|node| ids.contains(&node.id));
        let mut names: Vec<&str> = nodes.map(node_name).collect();
        names.sort_unstable();
        names.join(", ")
    }

    fn groups(&self) -> Vec<Group> {
        let (mut groups, both) = (groups(self.state), on_both_sides(self.state));
        groups.retain(|group| group.services.is_disjoint(&both));
        groups
    }

    /// The nodes that are not among `moved`, in the order in which they should go.
    fn waiting(&self, moved: &Ids) -> Vec<&Node> {
        let mut nodes: Vec<&Node> = self
            .nodes
            .iter()
            .filter(|node| !moved.contains(&node.id))
            .collect();
        nodes.sort_by_key(|&node| (node.id == self.last, is_manager(node), node_name(node)));
        nodes
    }

    /// The nodes that are in Skep after the next change of hosts.
    fn next(&self, moved: &Ids, groups: &[Group], first: Option<&str>) -> Ids {
        let waiting = self.waiting(moved);
        let choices = waiting.iter().map(|node| {
            let after = self.with_companions(moved, &node.id, groups);
            let has_manager = waiting
                .iter()
                .any(|node| is_manager(node) && after.contains(&node.id));
            let is_other = first != Some(node.id.as_str());
            (
                (is_other, after.contains(&self.last), has_manager, after.len()),
                after,
            )
        });
        let best = choices.min_by_key(|(rank, _)| *rank);
        best.map(|(_, after)| after).unwrap_or_default()
    }

    /// Adds `id` to `moved`, and then nodes until one side or the other can run each group.
    fn with_companions(&self, moved: &Ids, id: &str, groups: &[Group]) -> Ids {
        let (mut after, mut next) = (moved.clone(), Some(id.to_string()));
        while let Some(id) = next {
            if id == self.last {
                return self.nodes.iter().map(|node| node.id.clone()).collect();
            }
            after.insert(id);
            let mut leaving = groups.iter().filter(|group| !self.can_stay(group, &after));
            next = leaving.find_map(|group| self.lacks(group, &after));
        }
        after
    }

    /// Whether Docker Swarm can run the group without the nodes `gone`.
    fn can_stay(&self, group: &Group, gone: &Ids) -> bool {
        let keeps_a_host = |service: &Service| {
            let hosts = self.nodes.iter().filter(|node| can_run_on(&service.spec, node));
            let hosts: Ids = hosts.map(|node| node.id.clone()).collect();
            hosts.is_empty() || !hosts.is_subset(gone)
        };
        !gone.contains(&self.last)
            && self.data_hosts(group).is_disjoint(gone)
            && self.services(group).all(keeps_a_host)
    }

    /// A node that Skep needs besides `moved` to run the group.
    fn lacks(&self, group: &Group, moved: &Ids) -> Option<String> {
        let (waiting, data) = (self.waiting(moved), self.data_hosts(group));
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

    /// Whether one of the nodes `moved` can run the service. Until an old manager has moved, one of the workers manages Skep's swarm,
    /// and does not meet the constraint `node.role==worker`.
    fn has_host(&self, spec: &ServiceSpec, moved: &Ids) -> bool {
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
