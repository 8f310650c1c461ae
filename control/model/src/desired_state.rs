//! Holds the tasks, networks and other objects that the managers assigned to this node. Rejects an update
//! that is based on a different version of this set ("assignments apply to index"). Also decides when the
//! node counts as ready after a join.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::{
    Assignments, AssignmentsKind, AssignmentsMessage, LogPosition, Managers, Roster, TaskAssignment,
};
use crate::{NodeId, TaskId, TaskStatus};

/// The statuses that this node reports for its tasks, by task id.
pub type Statuses = Arc<BTreeMap<TaskId, TaskStatus>>;

/// This node's assignments at one Raft index. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DesiredState {
    /// This node's id; empty while it is in no swarm.
    pub node_id: NodeId,
    pub assignments: Arc<Assignments>,
    /// The Raft index of the assignments, or 0 if none have arrived yet.
    pub index: u64,
    /// Whether a COMPLETE set has arrived in this session. Until then, the node must not delete an object for
    /// being absent from `assignments`.
    pub complete: bool,
}

/// An update does not apply to this node's set, so the stream must restart.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("assignments apply to index {applies_to}, this node has {have}")]
pub struct IndexMismatch {
    pub applies_to: u64,
    pub have: u64,
}

impl DesiredState {
    /// Applies one message of the assignment stream, and returns the resulting state.
    ///
    /// # Errors
    /// [`IndexMismatch`] if an INCREMENTAL message applies to another Raft index than this state's, or
    /// arrives before the first COMPLETE message.
    pub fn apply(&self, message: &AssignmentsMessage) -> Result<DesiredState, IndexMismatch> {
        self.apply_to_copy(message, || (*self.assignments).clone())
    }

    /// Like [`Self::apply`], but gets the copy of the current assignments from `copy`, if it needs one.
    ///
    /// # Errors
    /// See [`Self::apply`].
    pub fn apply_to_copy(
        &self,
        message: &AssignmentsMessage,
        copy: impl FnOnce() -> Assignments,
    ) -> Result<DesiredState, IndexMismatch> {
        let complete = message.kind == AssignmentsKind::Complete;
        if !complete && (!self.complete || message.applies_to != self.index) {
            return Err(IndexMismatch {
                applies_to: message.applies_to,
                have: self.index,
            });
        }
        let mut assignments = match complete {
            true if message.keeps_peers => self.assignments.cached_peers(),
            true => Assignments::default(),
            false => copy(),
        };
        assignments.apply(&message.changes);
        // A new session resends all shards of the deny list. Reuse the allocation of each unchanged shard, so
        // that later comparisons are cheap.
        for (id, shard) in assignments.deny_list.iter_mut().filter(|_| complete) {
            if let Some(known) = self.assignments.deny_list.get(id) {
                shard.bans.share_with(&known.bans);
            }
        }
        Ok(DesiredState {
            node_id: self.node_id.clone(),
            assignments: Arc::new(assignments),
            index: message.results_in,
            complete: true,
        })
    }

    /// One of this node's tasks.
    pub fn task(&self, id: &TaskId) -> Option<&TaskAssignment> {
        self.assignments.tasks.get(id)
    }

    /// Returns the managers listed in the assignments, or `None` if there is no such list yet.
    pub fn managers(&self) -> Option<Managers> {
        let swarm = self
            .assignments
            .swarm
            .as_ref()
            .filter(|swarm| !swarm.managers.is_empty())?;
        let at = LogPosition {
            generation: swarm.generation,
            index: self.index,
        };
        Some(Managers {
            addresses: swarm.managers.clone(),
            roster: Roster {
                at,
                managers: swarm.manager_ids.clone(),
            },
        })
    }

    /// Returns the underlay address at which the data plane reaches a node.
    pub fn underlay_of(&self, node_id: &NodeId) -> Option<&str> {
        self.assignments
            .peers
            .get(node_id)
            .map(|peer| peer.underlay.as_str())
    }

    /// Changes this node's own address in the assignments, without waiting for the managers to confirm it.
    pub fn set_own_address(&mut self, address: String) {
        if let Some(local_peer) = Arc::make_mut(&mut self.assignments).peers.get_mut(&self.node_id) {
            local_peer.underlay = address;
        }
    }

    /// Whether this session has delivered a complete set of assignments, in which the managers list this node
    /// as ready.
    pub fn is_ready(&self) -> bool {
        let local_peer = self.assignments.peers.get(&self.node_id);
        self.complete && local_peer.is_some_and(|local_peer| local_peer.ready)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{NetworkAssignment, PeerAssignment};

    fn items(names: &[u8]) -> Assignments {
        let item = |n: &u8| {
            Assignments::single(NetworkAssignment {
                network_id: format!("n{}", n % 8).into(),
                vni: u32::from(*n),
                ..NetworkAssignment::default()
            })
        };
        names.iter().map(item).collect()
    }

    fn message(
        kind: AssignmentsKind,
        from: u64,
        to: u64,
        old: &Assignments,
        new: &Assignments,
    ) -> AssignmentsMessage {
        AssignmentsMessage {
            kind: kind.into(),
            applies_to: from,
            results_in: to,
            changes: old.changes_to(new),
            ..AssignmentsMessage::default()
        }
    }

    proptest! {
        #[test]
        fn incremental_messages_fold_to_the_complete_set(steps in prop::collection::vec(prop::collection::vec(0u8..32, 0..6), 1..6)) {
            let sets: Vec<Assignments> = steps.iter().map(|s| items(s)).collect();
            let first = message(AssignmentsKind::Complete, 0, 1, &Assignments::default(), &sets[0]);
            let mut desired = DesiredState::default().apply(&first).unwrap();
            for (n, pair) in sets.windows(2).enumerate() {
                let n = n as u64 + 1;
                let next = message(AssignmentsKind::Incremental, n, n + 1, &pair[0], &pair[1]);
                desired = desired.apply(&next).unwrap();
            }
            prop_assert_eq!(&*desired.assignments, sets.last().unwrap());
            prop_assert_eq!(desired.index, sets.len() as u64);
        }
    }

    #[test]
    fn complete_set_keeps_peers_only_if_flagged() {
        let peer = Assignments::single(PeerAssignment::default());
        let before = DesiredState {
            assignments: Arc::new(Assignments::from_iter([peer.clone(), items(&[1])])),
            ..DesiredState::default()
        };
        let mut complete = message(
            AssignmentsKind::Complete,
            0,
            5,
            &Assignments::default(),
            &items(&[2]),
        );
        assert_eq!(*before.apply(&complete).unwrap().assignments, items(&[2]));
        complete.keeps_peers = true;
        assert_eq!(
            *before.apply(&complete).unwrap().assignments,
            Assignments::from_iter([peer, items(&[2])])
        );
    }

    #[test]
    fn a_gap_in_the_stream_is_refused() {
        let complete = message(
            AssignmentsKind::Complete,
            0,
            5,
            &Assignments::default(),
            &items(&[1]),
        );
        let desired = DesiredState::default().apply(&complete).unwrap();
        let gap = message(AssignmentsKind::Incremental, 6, 7, &items(&[1]), &items(&[2]));
        assert_eq!(
            desired.apply(&gap),
            Err(IndexMismatch {
                applies_to: 6,
                have: 5
            })
        );
    }

    #[test]
    fn changes_before_a_complete_set_are_refused() {
        let cache = DesiredState {
            index: 5,
            ..DesiredState::default()
        };
        let change = message(
            AssignmentsKind::Incremental,
            5,
            6,
            &Assignments::default(),
            &items(&[1]),
        );
        assert!(cache.apply(&change).is_err());
    }
}
