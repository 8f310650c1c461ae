//! The condition of a published port or a route that has no task behind it.

use skep_model::api::condition::{Condition, Reporting, State};
use skep_model::*;

use super::silences::is_silenced;
use super::{cron, services};
use crate::state::{ClusterState, serving};
use crate::swarm_summary::ServiceTasks;

/// Returns `None` if a task of the service takes connections. Otherwise, its ports and routes are in the
/// condition of the service, which reports the cause. They count as working only if the user wants no task
/// now, because the service has zero replicas or a schedule.
pub fn without_task(state: &ClusterState, service: &Service, now: Timestamp) -> Option<Condition> {
    if serving(state, &service.id).any(|task| !services::is_paused(state, task)) {
        return None;
    }
    let service_tasks = ServiceTasks::from_state(state, service);
    let condition = match &service.cron {
        Some(status) => cron::condition(state, &service_tasks, status, now),
        None => {
            let condition = services::condition(state, &service_tasks, now);
            match condition.state {
                // The task of a job has not started yet, or an unhealthy task is being replaced.
                State::Working if service_tasks.expected_tasks() > 0 => {
                    Condition::starting(&service.spec.name)
                }
                _ => condition,
            }
        }
    };
    Some(condition.reported(Reporting::ByCause))
}

/// Like [`without_task`], for the routes of other services. They report the gateway's failure themselves if
/// that is silenced.
pub fn without_gateway_task(state: &ClusterState, gateway: &Service, now: Timestamp) -> Option<Condition> {
    let condition = without_task(state, gateway, now)?;
    let is_hidden = matches!(&condition.state, State::Failing { findings }
        if findings.iter().any(|finding| is_silenced(state, &finding.id, &gateway.spec.name, now)));
    Some(match is_hidden {
        true => condition.reported(Reporting::Everywhere),
        false => condition,
    })
}
