//! `/skep/explain/REFERENCE`: explains a task or service for `skep explain`. The texts are in
//! `control/orchestrator/src/explain.rs`.

use skep_model::Task;
use skep_orchestrator::explain;
use skep_orchestrator::public_errors::with_public_errors;
use skep_orchestrator::state::{ClusterState, should_run};

use crate::Api;
use crate::core::name_lookup;
use crate::core::query::Query;
use crate::events::now;
use crate::response::{ApiResult, api_error, ok};

/// Explains the object that `reference` names: a service's name or id, or a task's id, container name or slot
/// name such as `web.3`. The dashboard sets `skep-hide-values`.
pub async fn show(api: &Api, reference: &str, query: &Query) -> ApiResult {
    let (_, mut state) = api.fresh_state().await?;
    if query.flag("skep-hide-values") {
        state = with_public_errors(&state).into();
    }
    let explanations = if let Ok(service) = name_lookup::service(&state, reference) {
        explain::service(&state, service, now())
    } else if let Some(task) = task_in_slot(&state, reference) {
        vec![explain::task(&state, task, now())]
    } else if let Ok(task) = name_lookup::task(&state, reference) {
        vec![explain::task(&state, task, now())]
    } else {
        let text =
            format!("no service or task is called {reference}: 'docker service ps SERVICE' lists tasks");
        return Err(api_error(hyper::StatusCode::NOT_FOUND, text));
    };
    ok(&explanations)
}

/// The current task of `SERVICE.SLOT`.
fn task_in_slot<'a>(state: &'a ClusterState, reference: &str) -> Option<&'a Task> {
    let (name, slot) = reference.rsplit_once('.')?;
    let slot: u64 = slot.parse().ok()?;
    let tasks = state.tasks.values().map(|task| &**task);
    let tasks = tasks.filter(|task| task.service.name == name && task.slot == slot && !task.preassigned);
    tasks.max_by_key(|task| (should_run(task), task.meta.created_at))
}
