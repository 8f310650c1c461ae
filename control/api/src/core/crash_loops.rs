//! Detects services whose tasks keep failing, and builds the event `crash-loop` for them. An event for each
//! failure would soon push all other events out of the history.

use std::collections::BTreeMap;

use skep_model::{Nanos, NodeId, SECOND, ServiceId, Task, Timestamp};
use skep_orchestrator::crash_loop::{MIN_CRASHES, WINDOW, has_crashed};
use skep_orchestrator::public_errors::public_error;
use skep_orchestrator::state::ClusterState;

use super::event::Event;

/// A loop that goes on is reported again after this time.
const REPEAT_INTERVAL: Nanos = 3600 * SECOND;

/// A service and one of its spec versions.
type Version = (ServiceId, u64);

#[derive(Default)]
pub struct CrashLoops {
    /// The times of recent failures, by version and slot. The node is set only for global tasks.
    failures: BTreeMap<(Version, u64, Option<NodeId>), Vec<Timestamp>>,
    /// The time of the last event.
    reported: BTreeMap<Version, Timestamp>,
}

impl CrashLoops {
    /// Records the tasks that have failed between `old` and `new`, and returns the events that are due.
    pub fn observe(&mut self, old: &ClusterState, new: &ClusterState, now: Timestamp) -> Vec<Event> {
        self.reported.retain(|_, at| now - *at < REPEAT_INTERVAL);
        self.failures.retain(|_, times| {
            times.retain(|at| now - *at < WINDOW);
            !times.is_empty()
        });
        let mut events = Vec::new();
        for (_, before, task) in old.tasks.changes_to(&new.tasks) {
            if let Some(task) = task
                && has_crashed(task)
                && !before.is_some_and(|before| has_crashed(before))
            {
                events.extend(self.record(task, now));
            }
        }
        events
    }

    fn record(&mut self, task: &Task, now: Timestamp) -> Option<Event> {
        let node_id = task.preassigned.then(|| task.node_id.clone());
        let version = (task.service_id.clone(), task.spec_version);
        let slot = (version.clone(), task.slot, node_id);
        let times = self.failures.entry(slot).or_default();
        times.push(now);
        if times.len() > MIN_CRASHES {
            times.remove(0);
        }
        if times.len() < MIN_CRASHES || self.reported.contains_key(&version) {
            return None;
        }
        self.reported.insert(version, now);
        let attributes = [("name", task.service.name.clone()), ("error", public_error(task))];
        Some(Event {
            kind: "service",
            action: "crash-loop",
            id: task.service_id.to_string(),
            attributes: attributes.map(|(key, value)| (key.to_string(), value)).into(),
            at: now,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_model::TaskState;

    use super::*;

    /// Lets a task fail at each of these times, in seconds. `edit` gets each task with its position. Returns
    /// the times of the events.
    fn reported(times: &[i64], edit: impl Fn(&mut Task, u64)) -> Vec<i64> {
        let mut loops = CrashLoops::default();
        let mut state = ClusterState::default();
        let mut events = Vec::new();
        for (number, seconds) in (0..).zip(times) {
            let now = seconds * SECOND;
            let mut task = Task {
                id: format!("t{number}").into(),
                service_id: "web".into(),
                failed_at: Some(now),
                ..Task::default()
            };
            task.status.state = TaskState::Failed.into();
            edit(&mut task, number);
            // A later change of the same task is no new failure.
            for desired in [TaskState::Running, TaskState::Shutdown] {
                let old = state.clone();
                task.desired_state = desired.into();
                state.tasks.insert(task.id.clone(), Arc::new(task.clone()));
                events.extend(loops.observe(&old, &state, now));
            }
        }
        events.iter().map(|event| event.at / SECOND).collect()
    }

    #[test]
    fn a_loop_is_reported_once_an_hour_and_again_for_a_new_spec() {
        let times = Vec::from_iter((0..70).map(|minute| minute * 60));
        assert_eq!(reported(&times, |_, _| {}), [120, 3720]);
        let update = |task: &mut Task, number: u64| task.spec_version = number / 4;
        assert_eq!(reported(&[0, 5, 10, 15, 20, 25, 30], update), [10, 30]);
    }

    #[test]
    fn rare_failures_and_failures_in_different_slots_are_no_loop() {
        assert!(reported(&[0, 400, 800, 1200], |_, _| {}).is_empty());
        assert!(reported(&[0, 0, 0], |task, number| task.slot = number).is_empty());
        let global = |task: &mut Task, number: u64| {
            task.preassigned = true;
            task.node_id = format!("n{number}").into();
        };
        assert!(reported(&[0, 0, 0], global).is_empty());
    }

    #[test]
    fn only_unwanted_exits_count() {
        let times = [0, 5, 10];
        assert!(reported(&times, |task, _| task.failed_at = None).is_empty());
        let exit = |task: &mut Task, _: u64| task.status.state = TaskState::Complete.into();
        assert_eq!(reported(&times, exit), [10]);
        let job = |task: &mut Task, number: u64| {
            exit(task, number);
            task.job_iteration = Some(number);
        };
        assert!(reported(&times, job).is_empty());
    }
}
