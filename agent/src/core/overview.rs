//! The state of the whole swarm in a few numbers, and its nodes that are down or cannot work, in few sentences. Managers know this;
//! `skep status` and `skep doctor` show it. What is wrong with services: `core/faults.rs`.

use serde::{Deserialize, Serialize};
use skep_control::api::service_status;
use skep_swarm::core::state::{ClusterState, node_name};
use skep_swarm::model::{Node, NodeState};

use super::faults::{is_down, runs_always, troubled};
use super::finding::Finding;

/// A sentence lists at most this many names, and only counts the rest.
const NAMES: usize = 5;

/// A total, and how many of that total are healthy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Count {
    pub good: u64,
    pub all: u64,
}

impl Count {
    pub fn of<T>(all: impl IntoIterator<Item = T>, is_good: impl Fn(T) -> bool) -> Count {
        let mut count = Count::default();
        for one in all {
            count.all += 1;
            count.good += u64::from(is_good(one));
        }
        count
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overview {
    /// Nodes are healthy if they are ready.
    pub nodes: Count,
    /// Managers are healthy if they answer.
    pub managers: Count,
    /// Services are healthy if all their tasks run.
    pub services: Count,
    /// Tasks are healthy if they run.
    pub tasks: Count,
}

/// The nodes without those that have left, which stay in the state until somebody removes them.
pub(super) fn members(state: &ClusterState) -> impl Iterator<Item = &Node> {
    let nodes = state.nodes.values().map(|node| &**node);
    nodes.filter(|node| !node.has_left)
}

pub(super) fn managers(state: &ClusterState) -> impl Iterator<Item = &Node> {
    members(state).filter(|node| node.raft_id != 0 && !node.manager_address.is_empty())
}

/// `answers` tells whether the manager with a Raft id answers.
pub fn overview(state: &ClusterState, answers: impl Fn(u64) -> bool) -> Overview {
    let services = state.services.values().filter(|service| runs_always(service));
    let counts: Vec<Count> = services
        .map(|service| service_status(state, service))
        .map(|status| Count {
            good: status.running_tasks,
            all: status.desired_tasks,
        })
        .collect();
    Overview {
        nodes: Count::of(members(state), |node| node.state() == NodeState::Ready),
        managers: Count::of(managers(state), |node| answers(node.raft_id)),
        services: Count::of(&counts, |count| count.good >= count.all),
        tasks: Count {
            good: counts.iter().map(|count| count.good).sum(),
            all: counts.iter().map(|count| count.all).sum(),
        },
    }
}

/// The faults of all nodes except `own_id`, which reports its own.
pub fn nodes(state: &ClusterState, own_id: &str, answers: impl Fn(u64) -> bool) -> Vec<Finding> {
    let mut found = Vec::new();
    let down: Vec<&str> = members(state)
        .filter(|node| is_down(node))
        .map(node_name)
        .collect();
    if let Some(first) = down.first() {
        let text = format!(
            "{} down: {}",
            if down.len() == 1 { "a node is" } else { "nodes are" },
            listed(&down)
        );
        let remedy = format!("start it again, or remove it: docker node rm {first}");
        found.push(Finding::warning("node-down", text, remedy));
    }
    found.extend(silent(state, answers));
    let others = members(state).filter(|node| node.id != own_id && !is_down(node));
    found.extend(others.filter_map(troubled));
    found
}

/// Managers that do not answer.
pub(super) fn silent(state: &ClusterState, answers: impl Fn(u64) -> bool) -> Option<Finding> {
    let count = Count::of(managers(state), |node| answers(node.raft_id));
    if count.good == count.all {
        return None;
    }
    let silent = managers(state).filter(|node| !answers(node.raft_id));
    let text = format!(
        "{} of {} managers answer, and changes need {}. Silent: {}",
        count.good,
        count.all,
        count.all / 2 + 1,
        listed(&silent.map(node_name).collect::<Vec<_>>())
    );
    let remedy = "start them again, or make others managers: docker node promote";
    Some(Finding::warning("managers", text, remedy))
}

fn listed(names: &[&str]) -> String {
    let shown = names.iter().take(NAMES).copied().collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(NAMES) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_swarm::model::NodeDescription;

    use super::*;

    fn node(number: u64, state: NodeState) -> Node {
        Node {
            id: format!("id{number}"),
            raft_id: number,
            manager_address: format!("192.0.2.{number}:2377"),
            state: state as i32,
            description: Some(NodeDescription {
                hostname: format!("n{number}"),
                ..NodeDescription::default()
            }),
            ..Node::default()
        }
    }

    fn state(nodes: impl IntoIterator<Item = Node>) -> ClusterState {
        let nodes = nodes.into_iter().map(|node| (node.id.clone(), Arc::new(node)));
        ClusterState {
            nodes: nodes.collect(),
            ..ClusterState::default()
        }
    }

    #[test]
    fn a_dead_manager_is_named() {
        let state = state([
            node(1, NodeState::Ready),
            node(2, NodeState::Ready),
            node(3, NodeState::Down),
        ]);
        let answers = |raft_id| raft_id != 3;
        let seen = overview(&state, answers);
        assert_eq!(
            (seen.nodes, seen.managers),
            (Count { good: 2, all: 3 }, Count { good: 2, all: 3 })
        );
        let found = nodes(&state, "id1", answers);
        assert_eq!(found[0].text, "a node is down: n3");
        assert_eq!(
            found[1].text,
            "2 of 3 managers answer, and changes need 2. Silent: n3"
        );
    }

    #[test]
    fn a_hundred_dead_nodes_are_one_sentence() {
        let state = state((1..=100).map(|number| node(number, NodeState::Down)));
        let found = nodes(&state, "id1", |_| true);
        assert!(
            found.len() == 1 && found[0].text.ends_with("and 95 more"),
            "{found:?}"
        );
    }

    #[test]
    fn what_a_node_says_is_told_by_the_others() {
        let said = Node {
            message: "its disk is full".to_string(),
            ..node(2, NodeState::Unknown)
        };
        let state = state([node(1, NodeState::Ready), said]);
        assert_eq!(
            nodes(&state, "id1", |_| true)[0].text,
            "node n2 says: its disk is full"
        );
        assert!(nodes(&state, "id2", |_| true).is_empty());
    }
}
