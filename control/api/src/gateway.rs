//! Serves `/skep/gateway` for `skep gateway ls` and `test`. Returns the services that have gateway labels,
//! and their tasks, even while the gateway is off. The `skep` command interprets the labels.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use skep_model::{ExposedServiceAssignment, HostResolution, Task, v4};
use skep_orchestrator::gateway::{no_network_error, routes};
use skep_orchestrator::state::{ClusterState, serves};

use crate::Api;
use crate::response::{ApiResult, ok};

pub async fn show(api: &Api) -> ApiResult {
    let (_, state) = api.fresh_state().await?;
    ok(&gateway_json(&state))
}

fn gateway_json(state: &ClusterState) -> Value {
    let assignments = routes(state);
    let mut tasks: BTreeMap<&str, Vec<&Task>> = BTreeMap::new();
    for task in state.tasks.values().filter(|task| serves(state, task)) {
        tasks.entry(&task.service_id).or_default().push(task);
    }
    let services = assignments.exposed.values();
    let services = services.map(|service| {
        service_json(
            service,
            &tasks.remove(service.service_id.as_str()).unwrap_or_default(),
        )
    });
    let services: Vec<Value> = services.collect();
    let gateway = assignments.gateways.into_values().next();
    let is_on = gateway.is_some();
    let gateway = gateway.unwrap_or_default();
    let saved = state
        .cluster
        .as_ref()
        .and_then(|cluster| cluster.saved_gateway.as_deref());
    json!({
        "is_on": is_on,
        "saved_spec": saved,
        "settings": saved.map_or(&gateway.labels, |spec| &spec.labels),
        "hosts": hosts(&gateway.hosts),
        "services": services,
    })
}

/// Encodes a service in the format in which the nodes' gateways receive it (see
/// `ingress/gateway/src/feed.rs`).
fn service_json(service: &ExposedServiceAssignment, tasks: &[&Task]) -> Value {
    let on_overlay = tasks.iter().filter_map(|task| {
        let mut networks = task.networks.iter();
        let network = networks.find(|network| network.network_id == service.network_id)?;
        Some(json!({"task_id": task.id, "address": v4(&network.addresses)?.to_string()}))
    });
    let on_host = service.on_host.iter().flat_map(|on_host| &on_host.tasks);
    let on_host =
        on_host.map(|task| json!({"task_id": task.task_id, "address": task.address.ip().to_string()}));
    let error = match &service.on_host {
        Some(on_host) => on_host.error.clone(),
        None if service.network_id.is_empty() => no_network_error(&service.name),
        None => String::new(),
    };
    json!({
        "id": service.service_id,
        "name": service.name,
        "stack": service.stack,
        "labels": service.labels,
        "hosts": hosts(&service.hosts),
        "bound_middlewares": service.bound_middlewares,
        "bound_load_balancers": service.bound_load_balancers,
        "tasks": on_overlay.chain(on_host).collect::<Vec<_>>(),
        "error": error,
    })
}

fn hosts(hosts: &BTreeMap<String, HostResolution>) -> Value {
    let host_json = |host: &HostResolution| json!({"display_names": host.display_names, "error": host.error});
    Value::Object(
        hosts
            .iter()
            .map(|(name, host)| (name.clone(), host_json(host)))
            .collect(),
    )
}
