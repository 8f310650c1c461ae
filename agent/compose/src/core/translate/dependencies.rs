//! Translates `depends_on`. Dependencies affect only the order of a deployment. The swarm ignores them when
//! it replaces a dead task.

use skep_orchestrator::cron::SCHEDULE_LABEL;

use super::context::Context;
use crate::core::desired_stack::Report;
use crate::core::project::{Condition, Project, Service};

/// Returns the services so that each comes after its dependencies. Reports a cycle.
pub fn sorted<'a>(project: &'a Project, report: &mut Report) -> Vec<(&'a String, &'a Service)> {
    let mut sorted = Vec::new();
    let mut rest: Vec<_> = project.services.iter().collect();
    while !rest.is_empty() {
        let is_free = |service: &Service| !rest.iter().any(|(key, _)| service.depends_on.contains_key(*key));
        let Some(index) = rest.iter().position(|(_, service)| is_free(service)) else {
            let keys: Vec<&str> = rest.iter().map(|(key, _)| key.as_str()).collect();
            report.error(format!("depends_on has a cycle among {}", keys.join(", ")));
            break;
        };
        sorted.push(rest.remove(index));
    }
    sorted
}

/// Whether another service waits for this service to complete. An awaited service is deployed as a job.
pub fn is_awaited(project: &Project, key: &str) -> bool {
    let services = project.services.values();
    services
        .filter_map(|service| service.depends_on.get(key))
        .any(|dependency| dependency.condition == Condition::Completed)
}

pub fn of_service(cx: &mut Context) -> Vec<(String, Condition)> {
    let mut dependencies = Vec::new();
    for (key, dependency) in &cx.service.depends_on {
        // Skip a dependency that is not in the project. It is optional (`required: false`), or else Compose
        // would have refused the project.
        let Some(other) = cx.project.services.get(key) else {
            continue;
        };
        let path = format!("depends_on.{key}");
        let labels = [&other.labels, &other.deploy.labels];
        if labels.iter().any(|labels| labels.contains_key(SCHEDULE_LABEL)) {
            cx.error(
                &path,
                "a deployment cannot wait for a service that has a schedule",
            );
        }
        // Do not warn if the service has `links`, because Compose itself sets `restart` for every link.
        if dependency.restart && cx.service.links.is_empty() {
            cx.warn(
                &path,
                "restart has no effect: the dependency keeps its address in an update",
            );
        }
        dependencies.push((cx.scoped(key), dependency.condition));
    }
    dependencies
}
