//! Creates a service that is migrated from a running Docker swarm, with its task history.
//! `agent/migrate/src/core/import.rs` builds the command.

use std::sync::Arc;

use skep_model::*;

use super::context::{ApplyContext, ApplyResult};
use super::{service, task};
use crate::secret_config::revisions;
use crate::state::{ClusterState, has_ended};

/// Imports a service. It passes the same checks as a new service, and gets new virtual IPs.
pub fn create(state: &mut ClusterState, at: ApplyContext, c: &ImportService) -> ApplyResult {
    let old = &c.service;
    // Keep the published ports that the old swarm chose, even if the spec does not specify them.
    let mut spec = old.spec.clone();
    if let Some(endpoint) = &mut spec.endpoint {
        endpoint.ports.clone_from(&old.ports);
    }
    let id = old.id.clone();
    service::create(state, at, &CreateService { id, spec })?;
    let mut spec = old.spec.clone();
    revisions::pin(state, None, &mut spec);
    if let Some(mut created) = state.services.edit(&old.id) {
        created.spec = spec;
        created.previous_spec.clone_from(&old.previous_spec);
        created.import.clone_from(&old.import);
        created.meta.created_at = old.meta.created_at;
    }
    for ended in c.tasks.iter().filter(|task| has_ended(task)) {
        let task = Task {
            meta: Meta {
                version: at.index,
                ..ended.meta
            },
            service_id: old.id.clone(),
            spec: old.spec.task.clone(),
            spec_version: at.index,
            networks: Vec::new(),
            ..ended.clone()
        };
        if !state.tasks.contains_key(&task.id) {
            state.tasks.insert(task.id.clone(), Arc::new(task));
        }
    }
    let successors = c
        .tasks
        .iter()
        .filter(|task| !has_ended(task))
        .map(|task| TaskStep {
            action: Some(TaskAction::Create(CreateTask {
                id: task.id.clone(),
                service_id: old.id.clone(),
                slot: task.slot,
                desired_state: TaskState::Running.into(),
                ..CreateTask::default()
            })),
        });
    let steps = successors.collect();
    task::plan(state, at, &PlanTasks { steps })
}
