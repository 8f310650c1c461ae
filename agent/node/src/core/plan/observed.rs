//! What the node has observed, which the planner compares with the assignments.

use std::collections::{BTreeMap, BTreeSet};

use skep_docker::core::container::{Container, Phase, PlainContainer};
use skep_model::desired_state::DesiredState;
use skep_model::{
    NetworkId, OpenEnum, PublishMode, TaskAssignment, TaskId, TaskState, TaskStatus, address_ports,
};
use skep_orchestrator::volume_data::predecessors::{self, Neighbors};

use super::action::{Action, Millis};
use crate::core::databases;
use crate::core::task_error::TaskError;

/// The containers that exist, and what this node remembers about its own actions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Observed {
    /// The containers, by id. The map is complete, because it comes from a successful Engine response.
    pub containers: BTreeMap<String, Container>,
    /// The last status that this node reported for each task.
    pub statuses: BTreeMap<TaskId, TaskStatus>,
    /// The time at which each task was *withdrawn*. A task is withdrawn when its desired state advances past
    /// RUNNING, or when its assignment disappears.
    pub withdrawn: BTreeMap<TaskId, Millis>,
    /// Stopping tasks that have no connections left, or whose drain time is over.
    pub drained: BTreeSet<TaskId>,
    /// Tasks whose container may not have ended by itself: the Engine sent it a signal, or it exited while
    /// this node received no events, as during a reboot or a restart of the Engine.
    pub interrupted: BTreeSet<TaskId>,
    /// Tasks that have opened their port, or whose `LISTEN_DEADLINE_MS` has expired.
    pub listening: BTreeSet<TaskId>,
    /// Ids of the networks that each gateway container was last connected to.
    pub connected: BTreeMap<TaskId, BTreeSet<NetworkId>>,
    /// What each task shows as its error although it runs.
    pub warnings: BTreeMap<TaskId, String>,
    /// Tasks with an action in flight.
    pub busy: BTreeSet<TaskId>,
    /// Tasks whose container is being inspected: `containers` may be out of date for them.
    pub inspecting: BTreeSet<TaskId>,
    /// Earliest retry time for tasks whose last action got no response from the Engine.
    pub retry_at: BTreeMap<TaskId, Millis>,
    /// The services that have shared a volume with each running container.
    pub neighbors: Neighbors,
    /// The database servers outside of tasks. `None` until they have been listed.
    pub plain_databases: Option<Vec<PlainContainer>>,
}

impl Observed {
    /// Records when tasks were withdrawn, and drops entries that are no longer needed. Call before planning.
    pub fn sync_with_desired(&mut self, desired: &DesiredState, now: Millis) {
        let tasks = &desired.assignments.tasks;
        for (id, task) in tasks {
            if task.should_stop() {
                self.withdrawn.entry(id.clone()).or_insert(now);
            }
        }
        let present: BTreeSet<&TaskId> = self.containers.values().map(|c| &c.task_id).collect();
        let exists = |id: &TaskId| tasks.contains_key(id) || present.contains(id);
        self.statuses.retain(|id, _| tasks.contains_key(id));
        self.withdrawn.retain(|id, _| exists(id));
        self.drained.retain(exists);
        // A container that was listed but not inspected yet is not in `present`, and the assignments may not
        // have arrived yet.
        self.interrupted
            .retain(|id| exists(id) || self.inspecting.contains(id));
        self.listening.retain(exists);
        self.connected.retain(|id, _| exists(id));
        self.warnings.retain(|id, _| exists(id));
        self.retry_at.retain(|id, _| exists(id));
        let running = self
            .containers
            .values()
            .filter(|c| matches!(c.phase, Phase::Running { .. }));
        let writers = Vec::from_iter(running.filter_map(|c| c.writer.as_ref()));
        self.neighbors.observe(&desired.assignments, &writers);
    }

    /// Records that a container has exited. Returns `false`, and records nothing, if the caller must inspect
    /// the container instead. One such case is a task with a host port: the exited container holds the port
    /// until the Engine has torn down the container's network, and the replacement task may need that port.
    pub fn record_exit(&mut self, container_id: &str, code: i64, desired: &DesiredState) -> bool {
        let Some(container) = self.containers.get_mut(container_id) else {
            return false;
        };
        let holds_port = |task: &TaskAssignment| {
            task.ports
                .iter()
                .any(|port| port.publish_mode() == PublishMode::Host)
                || task.spec.container.labels.contains_key(address_ports::LABEL)
        };
        if desired.task(&container.task_id).is_none_or(holds_port) {
            return false;
        }
        container.phase = Phase::Exited { code };
        true
    }

    /// Whether the Engine has signalled the container of a task that should keep running.
    pub fn is_signalled(&self, task_id: &TaskId, desired: &DesiredState) -> bool {
        self.interrupted.contains(task_id) && desired.task(task_id).is_some_and(|task| !task.should_stop())
    }

    /// Whether an Engine call for this task is in flight.
    pub fn awaits_engine(&self, task_id: &TaskId) -> bool {
        self.busy.contains(task_id) || self.inspecting.contains(task_id)
    }

    /// Whether the Engine may still carry out a start that has timed out. Such a container is removed when its task
    /// stops or fails, because the task's successor waits for it.
    pub(super) fn may_start(&self, container: &Container) -> bool {
        container.phase == Phase::Created && self.retry_at.contains_key(&container.task_id)
    }

    /// Returns the reason why the container must not start yet: another container runs its database server, or
    /// its predecessor may still write to its volumes. `planned` has the actions of this round so far.
    pub(super) fn wait_reason(
        &self,
        desired: &DesiredState,
        container: &Container,
        planned: &[Action],
    ) -> Option<TaskError> {
        let new = container.writer.as_ref()?;
        let is_planned = |other: &Container| {
            let mut actions = planned.iter();
            actions.any(
                |action| matches!(action, Action::Start { container_id, .. } if *container_id == other.id),
            )
        };
        let has_start = |c: &Container| {
            desired
                .task(&c.task_id)
                .is_none_or(|task| self.state_of(task) >= TaskState::Starting)
        };
        let active = self.containers.values().filter(|c| match c.phase {
            _ if c.id == container.id => false,
            Phase::Running { .. } => true,
            // The Engine may still carry out a start that is in flight or has timed out.
            Phase::Created => {
                has_start(c) && (self.awaits_engine(&c.task_id) || self.retry_at.contains_key(&c.task_id))
                    || !c.databases.is_empty() && is_planned(c)
            }
            Phase::Exited { .. } => false,
        });
        let active = Vec::from_iter(active);
        let assignments = &desired.assignments;
        databases::wait_reason(assignments, container, &active, self.plain_databases.as_deref()).or_else(
            || {
                let writers = Vec::from_iter(active.iter().filter_map(|c| c.writer.as_ref()));
                predecessors::wait_reason(assignments, new, &writers, &self.neighbors).map(TaskError::from)
            },
        )
    }

    /// Returns the later of two task states: the state that this node reported, and the state that the
    /// managers have.
    pub fn state_of(&self, task: &TaskAssignment) -> OpenEnum<TaskState> {
        let reported = self.statuses.get(&task.id).map(|s| s.state);
        reported.unwrap_or_default().max(task.observed_state)
    }
}
