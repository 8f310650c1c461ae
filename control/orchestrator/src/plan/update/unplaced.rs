//! Keeps slots without a node from blocking an update. If the update did not take a slot's node away, the
//! slot's wait says nothing about the new spec. The update then goes on, but only with slots whose new task is
//! known to fit.

use skep_model::*;

use super::failure_action::is_rollback;
use crate::plan::restart;
use crate::plan::round::Round;
use crate::scheduler::filter::TaskFilters;
use crate::scheduler::node_info::NodeInfo;
use crate::state::*;
use crate::task_failures::FailureCounts;

/// Whether the slot was without a node when it got `task`: its previous task was pending too, or was lost with
/// its node. False while an older task may still run.
///
/// In a rollback, every vacated slot counts. A pending slot may have taken the room of a task that crashed in the
/// failed update, so that another slot is pending now.
pub fn had_no_node(round: &Round, service: &Service, slot: &[&Task], task: &Task) -> bool {
    let mut older = slot.iter().rev().skip_while(|t| t.id != task.id).skip(1);
    let may_run = |old: &&Task| is_live(old) && !round.state.is_task_lost(old);
    !older.clone().any(may_run)
        && older
            .next()
            .is_some_and(|old| is_rollback(service) || !is_assigned(old) || restart::is_lost(round.node(old)))
}

/// Whether the task is pending, and no node can take it now. The task's error does not tell, because the
/// scheduler has not seen the current state yet.
pub fn fits_nowhere(round: &Round, task: &Task) -> bool {
    task.status.state == TaskState::Pending && !fits_somewhere(round, task)
}

/// Whether the update can replace `old` without leaving its slot pending: the new task fits once the slot's
/// tasks have stopped. Also true if the slot has nothing to lose.
pub fn can_replace(round: &Round, service: &Service, slot: &[&Task], old: &Task) -> bool {
    let Some(placed) = slot.iter().rfind(|t| should_run(t) && is_live(t)) else {
        return true;
    };
    let new = Task {
        spec: service.spec.task.clone(),
        ports: service.ports.clone(),
        ..old.clone()
    };
    let failures = FailureCounts::default();
    let filters = TaskFilters::new(round.state, &new, &failures);
    let vacated = NodeInfo::without(round.state, &placed.node_id, slot);
    // Without mounts, the new task fits the same other nodes as the pending one: none.
    vacated.is_some_and(|info| filters.accepts(&info))
        || !new.spec.container.mounts.is_empty() && fits_somewhere(round, &new)
}

fn fits_somewhere(round: &Round, task: &Task) -> bool {
    let failures = FailureCounts::default();
    let filters = TaskFilters::new(round.state, task, &failures);
    let infos = round.loads().node_infos(round.state);
    infos.iter().any(|info| filters.accepts(info))
}
