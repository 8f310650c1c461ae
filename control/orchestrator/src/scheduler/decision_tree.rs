//! Picks the best of the nodes that can take a task. The node with the fewest recent failures wins. Ties go
//! to the node with the fewest tasks of the service, then the node with the task's data, then the fewest tasks
//! overall. With `binpack`, full nodes are preferred.
//!
//! Placement preferences (`--placement-pref spread=...`) arrange the nodes in a tree. Tasks are spread evenly
//! over the branches of each level, from the top down (swarmkit manager/scheduler/decision_tree.go).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

/// The sort key of a node. The node with the lowest rank gets the task. `fast_path_nodes` in
/// `plan/schedule.rs` relies on this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeRank {
    /// Recent failures of the service on the node.
    pub penalty: usize,
    /// See `TaskFilters::group_shortfall`.
    pub group_shortfall: u64,
    /// If the service uses `binpack`, this is the unreserved share of the node's resources. For other
    /// services it is 0.
    pub free_share: u64,
    pub service_tasks: usize,
    /// Whether the task prefers other nodes because of its volumes. This ranks below the spread, so that
    /// replicas that began on one node do not stay there.
    pub lacks_data: bool,
    /// See `TaskFilters::may_conflict`.
    pub may_conflict: bool,
    /// See `TaskFilters::lacks_image`.
    pub lacks_image: bool,
    pub tasks: usize,
    /// The node's index in the list of candidates.
    pub index: usize,
}

/// The sort key of a branch. The list has the service's task count at each level, from this branch down to
/// its best node. If two lists are equal, the best node's rank decides.
type Rank = (Vec<usize>, NodeRank);

#[derive(Debug, Default)]
pub struct DecisionTree {
    /// The number of the service's tasks on all nodes in this branch, including nodes that are full.
    tasks: usize,
    nodes: BinaryHeap<Reverse<NodeRank>>,
    branch_indexes: BTreeMap<String, usize>,
    branches: Vec<DecisionTree>,
    /// The branches that can take another task, ordered by the rank of each branch's best node.
    queue: BinaryHeap<Reverse<(Rank, usize)>>,
}

impl DecisionTree {
    /// Adds a node to the tree. `branches` is its path: the node's value for each placement preference.
    /// `tasks` is the number of the service's tasks on the node. `rank` is `None` if the node is full.
    pub fn add(&mut self, branches: &[&str], tasks: usize, rank: Option<NodeRank>) {
        self.tasks += tasks;
        let Some((first, rest)) = branches.split_first() else {
            self.nodes.extend(rank.map(Reverse));
            return;
        };
        let number = match self.branch_indexes.get(*first) {
            Some(number) => *number,
            None => {
                self.branches.push(DecisionTree::default());
                self.branch_indexes
                    .insert((*first).to_string(), self.branches.len() - 1);
                self.branches.len() - 1
            }
        };
        self.branches[number].add(rest, tasks, rank);
    }

    /// Sorts the branches. Call this once, after all nodes were added.
    pub fn sort(&mut self) {
        for (number, branch) in self.branches.iter_mut().enumerate() {
            branch.sort();
            self.queue
                .extend(branch.best().map(|best| Reverse((best, number))));
        }
    }

    /// The rank of the best node in this branch. The parent branch orders its children by this value.
    fn best(&self) -> Option<Rank> {
        let (mut task_counts, rank) = match (self.nodes.peek(), self.queue.peek()) {
            (Some(Reverse(rank)), _) => (Vec::new(), *rank),
            (None, Some(Reverse(((task_counts, rank), _)))) => (task_counts.clone(), *rank),
            (None, None) => return None,
        };
        task_counts.insert(0, self.tasks);
        Some((task_counts, rank))
    }

    /// Picks the best node and calls the closure with that node's index. The closure returns the node's new
    /// rank, or `None` if the node is now full. This method returns false if all nodes are full.
    pub fn place(&mut self, place: &mut dyn FnMut(usize) -> Option<NodeRank>) -> bool {
        if let Some(Reverse(rank)) = self.nodes.pop() {
            self.nodes.extend(place(rank.index).map(Reverse));
        } else if let Some(Reverse((_, number))) = self.queue.pop() {
            let branch = &mut self.branches[number];
            branch.place(place);
            self.queue
                .extend(branch.best().map(|best| Reverse((best, number))));
        } else {
            return false;
        }
        self.tasks += 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rank(number: usize, of_service: usize) -> NodeRank {
        NodeRank {
            penalty: 0,
            group_shortfall: 0,
            free_share: 0,
            service_tasks: of_service,
            lacks_data: false,
            may_conflict: false,
            lacks_image: false,
            tasks: of_service,
            index: number,
        }
    }

    /// Places `count` tasks on nodes with the given capacities. Returns the number of tasks that each node
    /// got.
    fn placed(nodes: &[(&[&str], usize)], count: usize) -> Vec<usize> {
        let mut tree = DecisionTree::default();
        for (number, (branches, capacity)) in nodes.iter().enumerate() {
            tree.add(branches, 0, (*capacity > 0).then(|| rank(number, 0)));
        }
        tree.sort();
        let mut got = vec![0; nodes.len()];
        for _ in 0..count {
            tree.place(&mut |number| {
                got[number] += 1;
                (got[number] < nodes[number].1).then(|| rank(number, got[number]))
            });
        }
        got
    }

    #[test]
    fn spreads_evenly_from_the_top_level_down() {
        let nodes: [(&[&str], usize); 4] = [
            (&["east", "r1"], 9),
            (&["east", "r1"], 9),
            (&["east", "r2"], 9),
            (&["west", "r1"], 9),
        ];
        assert_eq!(placed(&nodes, 8), [1, 1, 2, 4]);
    }

    #[test]
    fn full_branch_is_skipped() {
        let nodes: [(&[&str], usize); 3] = [(&["east"], 1), (&["west"], 9), (&[""], 0)];
        assert_eq!(placed(&nodes, 5), [1, 4, 0]);
        assert_eq!(placed(&nodes, 50), [1, 9, 0]);
    }
}
