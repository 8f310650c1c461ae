//! Applies a change to a large set of assignments without copying the set. Other async tasks still read the
//! current set, so the next one is made from the previous set, which they have released by then.

use std::sync::Arc;

use skep_model::desired_state::{DesiredState, IndexMismatch};
use skep_model::{AssignmentChanges, Assignments, AssignmentsKind, AssignmentsMessage};

/// A smaller set is cheap to copy, and not worth the memory for a second one.
const MIN_ITEMS: usize = 1000;

#[derive(Default)]
pub struct SpareAssignments(Option<Spare>);

/// `previous` with `changes` equals `current`.
struct Spare {
    previous: Arc<Assignments>,
    changes: AssignmentChanges,
    current: Arc<Assignments>,
}

impl SpareAssignments {
    /// Like [`DesiredState::apply`].
    ///
    /// # Errors
    /// See [`DesiredState::apply`].
    pub fn apply(
        &mut self,
        desired: &DesiredState,
        message: &AssignmentsMessage,
    ) -> Result<DesiredState, IndexMismatch> {
        let next = desired.apply_to_copy(message, || self.take_copy(&desired.assignments))?;
        let is_useful = message.kind == AssignmentsKind::Incremental && next.assignments.len() >= MIN_ITEMS;
        self.0 = is_useful.then(|| Spare {
            previous: desired.assignments.clone(),
            changes: message.changes.clone(),
            current: next.assignments.clone(),
        });
        Ok(next)
    }

    fn take_copy(&mut self, current: &Arc<Assignments>) -> Assignments {
        if let Some(spare) = self.0.take()
            && Arc::ptr_eq(&spare.current, current)
            && let Some(mut copy) = Arc::into_inner(spare.previous)
        {
            copy.apply(&spare.changes);
            return copy;
        }
        Assignments::clone(current)
    }

    /// Frees the previous set. Call this regularly, because that set may hold a removed secret.
    pub fn release(&mut self) {
        self.0 = None;
    }
}

#[cfg(test)]
mod tests {
    use skep_model::{NodeId, PeerAssignment};

    use super::*;

    /// Each step removes the first peer and adds another.
    fn peers(step: u64) -> Assignments {
        let peer = |number: u64| {
            Assignments::single(PeerAssignment {
                node_id: format!("n{number}").into(),
                hostname: "host".to_string(),
                ..PeerAssignment::default()
            })
        };
        (step..step + MIN_ITEMS as u64).map(peer).collect()
    }

    fn advance(spare: &mut SpareAssignments, desired: &DesiredState) -> DesiredState {
        let step = desired.index + 1;
        let message = AssignmentsMessage {
            kind: AssignmentsKind::Incremental.into(),
            applies_to: desired.index,
            results_in: step,
            changes: desired.assignments.changes_to(&peers(step)),
            ..AssignmentsMessage::default()
        };
        let next = spare.apply(desired, &message).unwrap();
        assert!(*next.assignments == peers(step));
        next
    }

    #[test]
    fn previous_set_is_reused_only_without_readers() {
        let mut spare = SpareAssignments::default();
        let first = DesiredState {
            assignments: Arc::new(peers(0)),
            complete: true,
            ..DesiredState::default()
        };
        // The address of an unchanged item's text shows which set it is from.
        let id = NodeId::from("n500");
        let address = |desired: &DesiredState| desired.assignments.peers[&id].hostname.as_ptr();
        let first_address = address(&first);
        let second = advance(&mut spare, &first);
        drop(first);
        let third = advance(&mut spare, &second);
        assert_eq!(address(&third), first_address);
        let fourth = advance(&mut spare, &third);
        assert_ne!(address(&fourth), address(&second));
        assert!(*second.assignments == peers(1));
    }
}
