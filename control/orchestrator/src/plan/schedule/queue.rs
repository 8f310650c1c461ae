//! Selects the tasks that a round schedules, and orders them. A task that can run on only one node goes first, so
//! that no other task takes its place.

use std::collections::BTreeMap;

use skep_model::*;

use crate::data_rules::{self, Turn};
use crate::plan::round::Round;
use crate::state::ClusterState;

/// Returns the tasks to schedule, in order. A pinned task that this round creates or changes is scheduled in the
/// next round, so the tasks that could take its place wait until then.
pub fn pending<'a>(round: &Round, waiting: &[&'a Task]) -> Vec<&'a Task> {
    let state = round.state;
    let is_due = |task: &&Task| task.status.state == TaskState::Pending && !round.touched.contains(&task.id);
    let mut pending = Vec::from_iter(waiting.iter().copied().filter(is_due));
    if data_rules::creates_task_with_priority(state, &round.plan.steps) {
        pending.retain(|task| data_rules::has_priority(state, task));
    }
    let has_found_no_node = |task: &&Task| !task.status.err.is_empty();
    if pending.iter().any(has_found_no_node) && restarts_pinned_slot(round, waiting) {
        pending.retain(|task| !has_found_no_node(task));
    }
    pending.sort_by_cached_key(|t| {
        let turn = (respects_claims(state, t), Turn::of(state, t));
        (turn, t.meta.created_at, &t.service_id, t.slot, &t.id)
    });
    pending
}

/// Whether the round creates a task for a pinned slot, or changes such a task while it is `waiting`.
fn restarts_pinned_slot(round: &Round, waiting: &[&Task]) -> bool {
    let mut changed = waiting.iter().filter(|task| round.touched.contains(&task.id));
    changed.any(|task| data_rules::has_pinned_slot(round.state, task))
        || round.plan.steps.iter().any(|step| {
            matches!(&step.action, Some(TaskAction::Create(create)) if data_rules::creates_pinned_task(round.state, create))
        })
}

/// Whether the task leaves room for the claims of others. An imported task that returns to its old node does not.
pub fn respects_claims(state: &ClusterState, task: &Task) -> bool {
    !data_rules::has_priority(state, task)
}

/// The order in which tasks claim their slots' nodes, or `None` if the task may not. The new tasks of an update
/// may. So may pinned tasks, or a new task could claim the room that they need.
pub fn claim_priority(state: &ClusterState, task: &Task) -> Option<Turn> {
    match Turn::of(state, task) {
        turn @ Turn::Pinned(_) => Some(turn),
        _ => (task.update != 0).then_some(Turn::Independent),
    }
}

/// Groups the tasks that fit the same nodes: those of one service and spec version, with the same pins, and all
/// with or all without a claim. The groups keep the order of their first tasks.
pub fn groups<'a>(
    state: &ClusterState,
    pending: Vec<&'a Task>,
    has_claim: impl Fn(&Task) -> bool,
) -> Vec<Vec<&'a Task>> {
    let mut groups: Vec<Vec<&Task>> = Vec::new();
    let mut group_indexes = BTreeMap::new();
    for task in pending {
        let pins = data_rules::key(state, task);
        let key = (&task.service_id, task.spec_version, pins, has_claim(task));
        let number: usize = *group_indexes.entry(key).or_insert_with(|| {
            groups.push(Vec::new());
            groups.len() - 1
        });
        groups[number].push(task);
    }
    groups
}
