//! Builds the statuses that the node reports for its tasks. `task_error.rs` derives their errors.

use skep_docker::core::container::{Container, Health, Phase};
use skep_model::{
    ContainerStatus, NodeId, OpenEnum, PublishMode, TaskAssignment, TaskState, TaskStatus, Timestamp,
};
use skep_orchestrator::network::dynamic_ports::fill_dynamic;

use super::action::{Action, Plan};
use crate::core::task_error::TaskError;

/// Collects the reports of one task. The task's state only moves forward.
pub struct StatusReporter<'a> {
    pub task: &'a TaskAssignment,
    pub node_id: &'a NodeId,
    pub state: OpenEnum<TaskState>,
    pub wall: Timestamp,
    pub plan: &'a mut Plan,
}

impl StatusReporter<'_> {
    pub fn report(
        &mut self,
        state: TaskState,
        message: &str,
        err: impl Into<TaskError>,
        container: Option<&Container>,
    ) {
        if self.state < state {
            self.push(state, message, err, container);
        }
    }

    /// Like [`Self::report`], but `state` may be the task's current state.
    pub fn push(
        &mut self,
        state: TaskState,
        message: &str,
        err: impl Into<TaskError>,
        container: Option<&Container>,
    ) {
        self.state = state.into();
        let mut status = status(state, message, err, container, self.wall);
        let dynamic = container.map_or(&[][..], |container| &container.dynamic_ports);
        // Dynamically chosen host ports are reported before the container starts, so that the data plane
        // enforces their allow list from the start.
        if state == TaskState::Running || (state < TaskState::Running && !dynamic.is_empty()) {
            let host = self
                .task
                .ports
                .iter()
                .filter(|p| p.publish_mode() == PublishMode::Host);
            status.ports = host.cloned().collect();
            fill_dynamic(&mut status.ports, dynamic.iter().copied());
        }
        let task_id = self.task.id.clone();
        self.plan.actions.push(Action::Report { task_id, status });
    }

    pub fn reached(&self, state: TaskState) -> bool {
        self.state >= state
    }
}

/// Builds a status for this node to report.
pub fn status(
    state: TaskState,
    message: &str,
    err: impl Into<TaskError>,
    container: Option<&Container>,
    wall: Timestamp,
) -> TaskStatus {
    let TaskError { reason, text } = err.into();
    TaskStatus {
        state: state.into(),
        timestamp: wall,
        message: message.to_string(),
        err: text,
        reason: reason.into(),
        container: container.map(container_status),
        is_data_non_local: container.is_some_and(|container| container.is_data_non_local),
        resolves_early: state == TaskState::Starting
            && container.is_some_and(|container| container.health == Health::Unchecked),
        start_period: (container.filter(|_| state == TaskState::Starting)).map_or(0, |one| one.start_period),
        ..TaskStatus::default()
    }
}

fn container_status(container: &Container) -> ContainerStatus {
    let (pid, exit_code) = match container.phase {
        Phase::Created => (0, None),
        Phase::Running { pid } => (pid, None),
        Phase::Exited { code } => (0, Some(code)),
    };
    ContainerStatus {
        container_id: container.id.clone(),
        pid,
        exit_code,
    }
}
