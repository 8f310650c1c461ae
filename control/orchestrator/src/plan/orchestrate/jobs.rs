//! Plans jobs (`--mode replicated-job` and `global-job`): decides how many tasks run at a time, and when a
//! job is complete. Updating a job runs it again and removes the tasks of the earlier run. `cron.rs` starts
//! jobs that have a schedule.
//!
//! Each run has an iteration number, and only tasks with that number belong to the run. In Swarm: swarmkit
//! manager/orchestrator/jobs.

use std::collections::BTreeSet;

use skep_model::*;

use crate::constraint;
use crate::plan::restart::{self, ReplaceReason};
use crate::plan::round::{MAX_STEPS_PER_ROUND, Round, Slots, tasks_at};
use crate::plan::slot::{fill, remove, replace, shut_down};
use crate::state::*;
use crate::swarm_summary::members;

/// Identifies which of a job's runs is being planned.
pub struct JobRun<'s> {
    pub iteration: u64,
    /// The iteration numbers of the job's other active runs. This run must not use their slots or nodes.
    pub others: &'s [u64],
}

impl JobRun<'_> {
    /// The job's newest run. Use this for jobs that have only one run at a time.
    pub fn newest(service: &Service) -> JobRun<'static> {
        JobRun {
            iteration: service.job.map_or(0, |job| job.iteration),
            others: &[],
        }
    }

    /// Whether the slot has a task of another active run.
    fn is_taken(&self, slot: &[&Task]) -> bool {
        let other = |task: &&Task| task.job_iteration.is_some_and(|i| self.others.contains(&i));
        slot.iter().any(other)
    }
}

#[derive(Default)]
pub struct Progress<'a> {
    pub is_over: bool,
    /// Whether the run of a global job has no task, and no node meets its constraints.
    pub has_no_node: bool,
    /// Tasks that failed and will not be restarted, or that wait for a lost node.
    pub failed: Vec<&'a Task>,
}

/// The state of one slot (or one node of a global job) in the current run.
enum JobSlotState<'a> {
    Running,
    /// The task failed or lost its node.
    Replaced(&'a Task, ReplaceReason),
    /// The task has failed, and its restart policy does not allow a replacement.
    Failed(&'a Task),
    Completed,
    /// The slot is empty, or all its tasks have been asked to stop.
    Vacant,
}

fn slot_state<'a>(round: &Round, service: &Service, slot: &[&'a Task]) -> JobSlotState<'a> {
    if slot.iter().any(|t| is_completed(t)) {
        return JobSlotState::Completed;
    }
    if let Some(current) = slot.iter().rfind(|t| should_run(t)) {
        return match restart::replace_reason(round, current) {
            None => JobSlotState::Running,
            Some(_) if !restart::should_restart_in_job(service, current, slot) => {
                JobSlotState::Failed(current)
            }
            Some(reason) => JobSlotState::Replaced(current, reason),
        };
    }
    match slot.last() {
        Some(task) if !restart::should_restart_in_job(service, task, slot) => JobSlotState::Failed(task),
        _ => JobSlotState::Vacant,
    }
}

/// Returns the slot's tasks that belong to this run, and removes the tasks of earlier runs. In a replicated
/// job, tasks that have ended stay as the slot's history. A global job keeps no history.
fn current_run_tasks<'a>(round: &mut Round<'a, '_>, job_run: &JobRun, slot: &[&'a Task]) -> Vec<&'a Task> {
    let is_current = |task: &&Task| task.job_iteration == Some(job_run.iteration);
    let (current, older): (Vec<&Task>, Vec<&Task>) = slot.iter().copied().partition(is_current);
    let must_go = |task: &&Task| task.preassigned || !has_ended(task);
    let (obsolete, history): (Vec<&Task>, Vec<&Task>) = older.into_iter().partition(must_go);
    remove(round, &obsolete);
    // A task that failed just before the job was updated still occupies the slot.
    shut_down(round, &history);
    current
}

/// Plans a replicated job. Each slot must complete one task, and at most `max_concurrent` tasks run at a
/// time.
pub fn reconcile_replicated<'a>(
    round: &mut Round<'a, '_>,
    service: &'a Service,
    job: &ReplicatedJob,
    slots: &Slots<'a>,
    job_run: &JobRun,
) -> Progress<'a> {
    let mut running = 0u64;
    let mut finished = 0u64;
    let mut taken = BTreeSet::new();
    let mut failed = Vec::new();
    for (key, slot) in slots {
        if job_run.is_taken(slot) {
            taken.insert(*key);
            continue;
        }
        let slot = current_run_tasks(round, job_run, slot);
        match slot_state(round, service, &slot) {
            JobSlotState::Vacant => continue,
            JobSlotState::Completed => finished += 1,
            JobSlotState::Failed(task) => {
                round.set_desired_state(task, TaskState::Shutdown);
                failed.push(task);
                finished += 1;
            }
            JobSlotState::Replaced(task, reason) => {
                replace(round, service, &slot, task, reason, false);
                running += 1;
            }
            JobSlotState::Running => running += 1,
        }
        taken.insert(*key);
    }
    let remaining = job.total_completions.saturating_sub(finished + running);
    let mut missing = remaining.min(job.max_concurrent.saturating_sub(running));
    // Jobs number their slots from 0. Replicated services that run on a schedule number their slots from 1.
    let mut number = u64::from(!is_job(&service.spec));
    while missing > 0 && round.plan.steps.len() < MAX_STEPS_PER_ROUND {
        let key = SlotKey::Slot(number);
        if !taken.contains(&key) {
            fill(round, service, tasks_at(slots, key), key, false);
            missing -= 1;
        }
        number += 1;
    }
    Progress {
        is_over: running == 0 && finished >= job.total_completions,
        has_no_node: false,
        failed,
    }
}

/// Plans a global job. Every node that meets the constraints must complete one task, even if the node
/// qualifies only later. The run is over when no node still needs a task, and at least one node has had a
/// task.
///
/// An unfinished task on a node that is down or drained counts as failed. If the restart policy allows, the
/// task starts again when the node returns. The run waits for such a node only if all of the run's nodes are
/// down or drained and still need a task.
pub fn reconcile_global<'a>(
    round: &mut Round<'a, '_>,
    service: &'a Service,
    slots: &Slots<'a>,
    job_run: &JobRun,
) -> Progress<'a> {
    let mut taken = BTreeSet::new();
    let mut failed = Vec::new();
    let mut is_running = false;
    for (key, slot) in slots {
        let SlotKey::Node(id) = key else {
            continue;
        };
        let Some(node) = round.state.nodes.get(*id) else {
            remove(round, slot);
            continue;
        };
        if job_run.is_taken(slot) {
            taken.insert(*key);
            is_running = true;
            continue;
        }
        let slot = current_run_tasks(round, job_run, slot);
        if restart::is_lost(Some(node)) && !slot.iter().any(|task| round.state.is_kept(task)) {
            shut_down(round, &slot);
            let state = slot_state(round, service, &slot);
            if !matches!(state, JobSlotState::Completed) {
                failed.extend(slot.last().copied());
            }
            if matches!(state, JobSlotState::Completed | JobSlotState::Failed(_)) {
                taken.insert(*key);
            }
            continue;
        }
        match slot_state(round, service, &slot) {
            JobSlotState::Vacant => continue,
            JobSlotState::Running => is_running = true,
            JobSlotState::Completed => {}
            JobSlotState::Failed(task) => {
                round.set_desired_state(task, TaskState::Shutdown);
                failed.push(task);
            }
            JobSlotState::Replaced(task, reason) => {
                replace(round, service, &slot, task, reason, false);
                is_running = true;
            }
        }
        taken.insert(*key);
    }
    for (id, node) in &round.state.nodes {
        let key = SlotKey::Node(id);
        let is_eligible = node.state() == NodeState::Ready
            && node.spec.availability() == Availability::Active
            && constraint::allows_node(&service.spec.task, node);
        if is_eligible && !taken.contains(&key) {
            fill(round, service, tasks_at(slots, key), key, false);
            is_running = true;
        }
    }
    let is_allowed = |node: &Node| constraint::allows_node(&service.spec.task, node);
    Progress {
        is_over: !is_running && !taken.is_empty(),
        has_no_node: taken.is_empty() && !members(round.state).any(is_allowed),
        failed,
    }
}
