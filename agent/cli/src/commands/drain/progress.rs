//! Decides from the tasks' states what a drain still waits for.

use std::collections::{BTreeMap, BTreeSet};

use skep_client::docker_api::Task;
use skep_model::{NodeId, ServiceId, TaskState};

/// A service and one of its slots.
type Slot = (ServiceId, u64);

pub struct Drain {
    node_id: NodeId,
    /// The services that have had a task on the node.
    services: BTreeSet<ServiceId>,
    /// The slots that had an unfinished task on the node during this command.
    leaving: BTreeSet<Slot>,
    /// Whether the node was drained before this command.
    is_repeated: bool,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The stops and starts that the drain waits for, such as "web.1 to stop".
    pub waiting: Vec<String>,
    /// The names of the tasks that no other node can take.
    pub staying: Vec<String>,
    /// The names of the tasks that the drain has stopped, and that nothing replaces.
    pub ended: Vec<String>,
    /// Whether the node is down, and has not confirmed the end of a task.
    pub is_unconfirmed: bool,
}

fn slot_of(task: &Task) -> Slot {
    (task.service_id.clone(), task.slot)
}

fn is_unfinished(task: &Task) -> bool {
    task.status.state <= TaskState::Running
}

fn is_global(task: &Task) -> bool {
    task.slot == 0 && task.job_iteration.is_none()
}

impl Drain {
    pub fn new(node_id: NodeId, is_repeated: bool) -> Drain {
        Drain {
            is_repeated,
            node_id,
            services: BTreeSet::new(),
            leaving: BTreeSet::new(),
        }
    }

    pub fn node_id(&self) -> &NodeId {
        &self.node_id
    }

    pub fn concerns(&self, service_id: &ServiceId) -> bool {
        self.is_repeated || self.services.contains(service_id)
    }

    /// Records the node's tasks.
    pub fn note_tasks(&mut self, own: &[Task]) {
        self.services
            .extend(own.iter().map(|task| task.service_id.clone()));
        let leaving = own.iter().filter(|task| is_unfinished(task) && !is_global(task));
        self.leaving.extend(leaving.map(slot_of));
    }

    /// `own` has the node's tasks, and `all` those of the services that [`Self::concerns`] accepts.
    pub fn progress(
        &self,
        own: &[Task],
        all: &[Task],
        names: &BTreeMap<ServiceId, String>,
        is_down: bool,
    ) -> Progress {
        let name = |task: &Task| match (names.get(&task.service_id), task.slot) {
            (None, _) => format!("task {}", task.id),
            (Some(service), 0) => service.clone(),
            (Some(service), slot) => format!("{service}.{slot}"),
        };
        let mut progress = Progress::default();
        for task in own.iter().filter(|task| is_unfinished(task)) {
            match is_down {
                true => progress.is_unconfirmed = true,
                false => progress.waiting.push(format!("{} to stop", name(task))),
            }
        }
        let mut slots: BTreeMap<Slot, Vec<&Task>> = BTreeMap::new();
        for task in all.iter().filter(|task| !is_global(task)) {
            slots.entry(slot_of(task)).or_default().push(task);
        }
        for (slot, tasks) in slots {
            // An earlier command may have begun the drain.
            let stopped = tasks
                .iter()
                .filter(|task| task.status.state == TaskState::Shutdown);
            let last_stopped = stopped.max_by_key(|task| task.version.index);
            // Replacements that keep failing push the node's task out of the history.
            let has_failed =
                |task: &&Task| [TaskState::Failed, TaskState::Rejected].contains(&task.status.state);
            let has_left = match last_stopped {
                Some(task) => task.node_id == self.node_id,
                None => self.is_repeated && tasks.iter().any(has_failed),
            };
            if !self.leaving.contains(&slot) && !has_left {
                continue;
            }
            let wanted = tasks
                .iter()
                .filter(|task| task.desired_state <= TaskState::Complete);
            let Some(task) = wanted.max_by_key(|task| (task.node_id != self.node_id, task.version.index))
            else {
                progress
                    .ended
                    .extend(last_stopped.filter(|_| has_left).map(|task| name(task)));
                continue;
            };
            let has_run = [TaskState::Running, TaskState::Complete].contains(&task.status.state);
            if task.status.skep_drained_node_id == self.node_id || task.status.skep_needs_another_node {
                progress.staying.push(name(task));
            } else if task.node_id == self.node_id && is_unfinished(task) {
                // Only the managers' next plan shows whether the task has a successor.
                progress
                    .waiting
                    .extend(is_down.then(|| format!("{} to be replaced", name(task))));
            } else if !has_run {
                progress.waiting.push(match task.status.err.as_str() {
                    "" => format!("{} to start", name(task)),
                    error => format!("{} to start ({error})", name(task)),
                });
            }
        }
        progress
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::commands::from_json;

    /// Each step has tasks of one slot as `NODE DESIRED STATE`, oldest first. `n1` is drained. The node `tied`
    /// stands for a task that waits for `n1`, and `extra` for one that finds all other nodes full.
    fn last_progress(slot: u64, steps: &[&[&str]], is_down: bool) -> Progress {
        let mut drain = Drain::new("n1".into(), steps[0].iter().all(|task| !task.starts_with("n1")));
        let task = |(index, text): (usize, &&str)| -> Task {
            let [node, desired, state] = Vec::from_iter(text.split(' '))[..] else {
                panic!("{text}")
            };
            let awaited = if node == "tied" { "n1" } else { "" };
            from_json(json!({
                "ServiceID": "s", "Slot": slot, "NodeID": node, "DesiredState": desired, "Version": {"Index": index},
                "Status": {"State": state, "SkepDrainedNodeID": awaited, "SkepNeedsAnotherNode": node == "extra"},
            }))
        };
        let mut progress = Progress::default();
        for step in steps {
            let all = Vec::from_iter(step.iter().enumerate().map(task));
            let own = Vec::from_iter(all.iter().filter(|task| task.node_id == "n1").cloned());
            drain.note_tasks(&own);
            progress = drain.progress(&own, &all, &BTreeMap::from([("s".into(), "web".into())]), is_down);
        }
        progress
    }

    #[test]
    fn a_drain_waits_for_stops_and_for_replacements() {
        let runs: &[&str] = &["n1 running running"];
        for (steps, waiting) in [
            (&[runs][..], "web.1 to stop"),
            (
                &[runs, &["n1 shutdown running", "n2 ready ready"]],
                "web.1 to stop; web.1 to start",
            ),
            (
                &[runs, &["n1 running running", "n2 running running"]],
                "web.1 to stop",
            ),
            (
                &[runs, &["n1 shutdown shutdown", "n2 running starting"]],
                "web.1 to start",
            ),
            (&[runs, &["n1 shutdown shutdown", "n2 running running"]], ""),
            // The history is off.
            (&[runs, &["n2 running starting"]], "web.1 to start"),
            // The restart condition is `none`.
            (&[runs, &["n1 shutdown shutdown"]], ""),
            // The command is repeated.
            (
                &[&["n1 shutdown shutdown", "n2 shutdown failed", "n2 ready ready"]],
                "web.1 to start",
            ),
            (&[&["n2 shutdown rejected", "n2 ready ready"]], "web.1 to start"),
            (&[&["n2 shutdown failed", "n2 running running"]], ""),
            (&[&["n2 running pending"]], ""),
            // The slot has left the node long ago.
            (
                &[&[
                    "n1 shutdown shutdown",
                    "n2 shutdown shutdown",
                    "n3 running pending",
                ]],
                "",
            ),
            (&[&["n1 shutdown failed", "n2 running pending"]], ""),
        ] {
            assert_eq!(
                last_progress(1, steps, false).waiting.join("; "),
                waiting,
                "{steps:?}"
            );
        }
    }

    #[test]
    fn a_drain_does_not_wait_in_vain() {
        let global = last_progress(
            0,
            &[
                &["n1 running running"],
                &["n1 shutdown shutdown", "n2 running pending"],
            ],
            false,
        );
        assert_eq!(global, Progress::default());
        let tied = last_progress(1, &[&["n1 shutdown shutdown", "tied running pending"]], false);
        assert!(tied.waiting.is_empty() && tied.staying == ["web.1"]);
        let extra = last_progress(1, &[&["n1 shutdown shutdown", "extra running pending"]], false);
        assert_eq!(extra, tied);
        let ended = last_progress(1, &[&["n1 running running"], &["n1 shutdown shutdown"]], false);
        assert!(ended.waiting.is_empty() && ended.ended == ["web.1"]);
        let down = last_progress(1, &[&["n1 shutdown running", "n2 running running"]], true);
        assert!(down.waiting.is_empty() && down.is_unconfirmed);
    }
}
