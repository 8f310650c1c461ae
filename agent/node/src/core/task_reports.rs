//! Decides which task states a node reports to the managers. A report is due when the state has advanced, or
//! when there is a new detail, such as a start error or a failed health check. `core/plan.rs` derives the
//! states.

use std::collections::BTreeMap;

use skep_model::{Assignments, OpenEnum, TaskId, TaskReport, TaskState, TaskStatus};

/// The statuses sent to the managers in the current session, by task id.
#[derive(Debug, Default)]
pub struct SentStatuses(BTreeMap<TaskId, TaskStatus>);

impl SentStatuses {
    /// Returns the reports that the managers do not have yet, and marks them as sent.
    pub fn take_due(
        &mut self,
        assignments: &Assignments,
        statuses: &BTreeMap<TaskId, TaskStatus>,
    ) -> Vec<TaskReport> {
        self.0.retain(|id, _| assignments.tasks.contains_key(id));
        let mut reports = Vec::new();
        for (id, task) in &assignments.tasks {
            let Some(status) = statuses.get(id) else { continue };
            if needs_report(status, task.observed_state, self.0.get(id)) {
                self.0.insert(id.clone(), status.clone());
                reports.push(TaskReport {
                    task_id: id.clone(),
                    status: status.clone(),
                });
            }
        }
        reports
    }

    /// Forgets the reports that the assignments do not reflect yet, so that they are sent again.
    pub fn forget_unconfirmed(&mut self, assignments: &Assignments) {
        let observed = |id: &TaskId| assignments.tasks.get(id).map(|task| task.observed_state);
        self.0.retain(|id, sent| observed(id) >= Some(sent.state));
    }
}

fn needs_report(status: &TaskStatus, observed_state: OpenEnum<TaskState>, sent: Option<&TaskStatus>) -> bool {
    let reported_state = sent.map_or(observed_state, |sent| sent.state.max(observed_state));
    let is_stuck = status.state < TaskState::Running && !status.err.is_empty();
    let is_sent = sent.is_some_and(|sent| {
        (sent.unhealthy, &sent.err, sent.reason) == (status.unhealthy, &status.err, status.reason)
    });
    status.state > reported_state
        || (status.state == reported_state && (is_stuck || status.unhealthy) && !is_sent)
}

#[cfg(test)]
mod tests {
    use skep_model::TaskAssignment;
    use skep_model::TaskState::{Preparing, Running, Starting};

    use super::*;

    fn items(observed: TaskState) -> Assignments {
        Assignments::single(TaskAssignment {
            id: "t1".into(),
            observed_state: observed.into(),
            ..TaskAssignment::default()
        })
    }

    fn status(state: TaskState, err: &str, unhealthy: bool) -> TaskStatus {
        TaskStatus {
            state: state.into(),
            err: err.into(),
            unhealthy,
            ..TaskStatus::default()
        }
    }

    fn is_due(reported: &mut SentStatuses, observed: TaskState, status: &TaskStatus) -> bool {
        let statuses = BTreeMap::from([("t1".into(), status.clone())]);
        !reported.take_due(&items(observed), &statuses).is_empty()
    }

    #[test]
    fn a_running_task_that_becomes_unhealthy_is_reported_once() {
        let mut reported = SentStatuses::default();
        assert!(is_due(&mut reported, Starting, &status(Running, "", false)));
        assert!(!is_due(&mut reported, Running, &status(Running, "", false)));
        let unhealthy = status(Running, "unhealthy", true);
        assert!(is_due(&mut reported, Running, &unhealthy));
        reported.forget_unconfirmed(&items(Running));
        assert!(!is_due(&mut reported, Running, &unhealthy));
        assert!(
            is_due(&mut SentStatuses::default(), Running, &unhealthy),
            "in a new session"
        );
    }

    #[test]
    fn each_new_error_is_reported() {
        let mut reported = SentStatuses::default();
        let mut is_due = |err| is_due(&mut reported, Preparing, &status(Preparing, err, false));
        assert_eq!(["", "a", "a", "b"].map(&mut is_due), [false, true, false, true]);
    }

    #[test]
    fn a_report_is_repeated_until_the_managers_show_it() {
        let mut reported = SentStatuses::default();
        let running = status(Running, "", false);
        assert!(is_due(&mut reported, Starting, &running));
        assert!(!is_due(&mut reported, Starting, &running));
        reported.forget_unconfirmed(&items(Starting));
        assert!(is_due(&mut reported, Starting, &running));
        reported.forget_unconfirmed(&items(Running));
        assert!(!is_due(&mut reported, Running, &running));
    }

    #[test]
    fn tasks_that_are_gone_are_forgotten() {
        let mut reported = SentStatuses::default();
        assert!(is_due(&mut reported, Starting, &status(Running, "", false)));
        reported.take_due(&Assignments::default(), &BTreeMap::new());
        assert!(reported.0.is_empty());
    }
}
