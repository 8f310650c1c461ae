//! Decides which changes to a service require new tasks. For example, a new replica count or new service
//! labels replace no task. `plan/update.rs` replaces the tasks.
//!
//! In Swarm: swarmkit manager/orchestrator/task.go `IsTaskDirty`.

use skep_model::*;

use crate::gateway::is_gateway;
use crate::state::{is_vip_mode, networks_of, uses_ingress};
use crate::{constraint, service_defaults};

/// Whether the task's template and endpoint match the service's spec. If not, the task must be replaced.
/// These changes are ignored:
/// - a new placement, if the task's node meets the new constraints,
/// - new registry credentials, once the image has been pulled,
/// - other nodes that keep a copy of the same local image,
/// - default values that are now explicit, because a client read the spec with defaults and sent it back.
///
/// Replicas, service labels and similar settings are not compared, except in `same_dns_route`.
pub fn is_up_to_date(service: &Service, task: &Task, node: Option<&Node>) -> bool {
    if task.spec_version == service.spec_version {
        return true;
    }
    endpoint_of(task.endpoint.as_ref()) == endpoint_of(service.spec.endpoint.as_ref())
        && same_networks(service, task)
        && same_dns_route(service, task)
        && same_template(&service.spec.task, task, node)
}

/// Whether the task and the service's spec agree on [`TaskAssignment::routes_own_dns`]. Docker configures a
/// container's resolver only when it creates the container. So an old task must be replaced, or its DNS
/// queries could bypass new egress rules.
fn same_dns_route(service: &Service, task: &Task) -> bool {
    !task.spec.container.has_net_admin()
        || egress_rules_of(&task.service.labels).is_some() == egress_rules_of(&service.spec.labels).is_some()
}

/// Returns the comparable parts of an endpoint spec. An absent spec gives the same result as an empty spec.
fn endpoint_of(endpoint: Option<&EndpointSpec>) -> (bool, &[PortConfig]) {
    let ports = endpoint.map_or(&[][..], |e| &e.ports);
    (is_vip_mode(endpoint), ports)
}

/// Whether the task's networks match the deprecated `spec.networks`, ignoring the ingress network. Always
/// true if the task template lists networks, or for the gateway, whose tasks join networks while they run.
fn same_networks(service: &Service, task: &Task) -> bool {
    if !service.spec.task.networks.is_empty() || is_gateway(&service.spec) {
        return true;
    }
    let first = usize::from(uses_ingress(&task.ports));
    let task_networks = task.networks.iter().skip(first);
    let requested = networks_of(&service.spec).iter();
    task_networks
        .map(|n| (&n.network_id, &n.aliases))
        .eq(requested.map(|n| (&n.target, &n.aliases)))
}

fn same_template(desired: &TaskSpec, task: &Task, node: Option<&Node>) -> bool {
    if *desired == *task.spec {
        return true;
    }
    let mut desired = desired.clone();
    let mut actual = TaskSpec::clone(&task.spec);
    service_defaults::insert_into_task(&mut desired);
    service_defaults::insert_into_task(&mut actual);
    let state = task.status.state;
    if state >= TaskState::Ready && state <= TaskState::Running {
        desired
            .container
            .registry_auth
            .clone_from(&actual.container.registry_auth);
    }
    if desired.container.engine_image() == actual.container.engine_image() {
        desired
            .container
            .local_image
            .clone_from(&actual.container.local_image);
    }
    if desired.placement != actual.placement
        && node.is_some_and(|node| constraint::allows_node(&desired, node))
    {
        desired.placement.clone_from(&actual.placement);
    }
    desired == actual
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_local_image_replaces_a_task() {
        let spec = |reference: &str, node: &str| {
            let mut spec = TaskSpec::default();
            spec.container.local_image = Some(Box::new(LocalImage {
                reference: reference.into(),
                nodes: vec![node.into()],
                ..LocalImage::default()
            }));
            spec
        };
        let task = Task {
            spec: spec("one", "n1").into(),
            ..Task::default()
        };
        assert!(same_template(&spec("one", "n2"), &task, None));
        assert!(!same_template(&spec("two", "n1"), &task, None));
    }

    #[test]
    fn first_egress_rule_replaces_only_tasks_with_net_admin() {
        let is_kept = |capability: &str, before: Option<&str>| {
            let mut service = Service {
                spec_version: 2,
                ..Service::default()
            };
            service.spec.task.container.capability_add.push(capability.into());
            service
                .spec
                .labels
                .extend(before.map(|rules| (EGRESS_LABEL.into(), rules.into())));
            let mut task = Task {
                spec: service.spec.task.clone(),
                ..Task::default()
            };
            task.service.labels.clone_from(&service.spec.labels);
            service.spec.labels.insert(EGRESS_LABEL.into(), "none".into());
            is_up_to_date(&service, &task, None)
        };
        assert!(is_kept("CAP_CHOWN", None));
        assert!(is_kept("CAP_NET_ADMIN", Some("internet")));
        assert!(!is_kept("CAP_NET_ADMIN", None));
        assert!(!is_kept("CAP_NET_ADMIN", Some("all")));
    }

    #[test]
    fn explicit_defaults_do_not_replace_tasks() {
        let mut requested = TaskSpec::default();
        let task = Task {
            spec: requested.clone().into(),
            ..Task::default()
        };
        service_defaults::insert_into_task(&mut requested);
        assert!(same_template(&requested, &task, None));
        requested.container.stop_grace_period = Some(1);
        assert!(!same_template(&requested, &task, None));
    }
}
