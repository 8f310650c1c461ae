//! Serves `/skep/gateway` for `skep gateway ls` and `test`. Returns the services that have gateway labels,
//! and their tasks, even while the gateway is off. The `skep` command interprets the labels.

use std::collections::BTreeMap;

use skep_model::api::gateway::{BackendInfo, ExposedServiceInfo, GatewayInfo, HostInfo};
use skep_model::{ExposedServiceAssignment, HostResolution, ServiceSpec, Task, v4};
use skep_orchestrator::gateway::routes;
use skep_orchestrator::state::{ClusterState, serves};

use crate::Api;
use crate::response::{ApiResult, ok};

pub async fn show(api: &Api) -> ApiResult {
    let (_, state) = api.fresh_state().await?;
    ok(&gateway_info(&state))
}

fn gateway_info(state: &ClusterState) -> GatewayInfo<&ServiceSpec> {
    let assignments = routes(state);
    let mut tasks: BTreeMap<&str, Vec<&Task>> = BTreeMap::new();
    for task in state.tasks.values().filter(|task| serves(state, task)) {
        tasks.entry(&task.service_id).or_default().push(task);
    }
    let services = assignments.exposed.values();
    let services = services.map(|service| {
        service_info(
            service,
            &tasks.remove(service.service_id.as_str()).unwrap_or_default(),
        )
    });
    let services: Vec<ExposedServiceInfo> = services.collect();
    let gateway = assignments.gateways.into_values().next();
    let is_on = gateway.is_some();
    let gateway = gateway.unwrap_or_default();
    let saved = state
        .cluster
        .as_ref()
        .and_then(|cluster| cluster.saved_gateway.as_deref());
    GatewayInfo {
        is_on,
        saved_spec: saved,
        settings: saved.map_or(gateway.labels, |spec| spec.labels.clone()),
        hosts: hosts(&gateway.hosts),
        services,
    }
}

fn service_info(service: &ExposedServiceAssignment, tasks: &[&Task]) -> ExposedServiceInfo {
    let on_overlay = tasks.iter().filter_map(|task| {
        let mut networks = task.networks.iter();
        let network = networks.find(|network| network.network_id == service.network_id)?;
        Some(BackendInfo {
            task_id: task.id.clone(),
            address: v4(&network.addresses)?.into(),
        })
    });
    let on_host = service.on_host.iter().flat_map(|on_host| &on_host.tasks);
    let on_host = on_host.map(|task| BackendInfo {
        task_id: task.task_id.clone(),
        address: task.address.ip(),
    });
    ExposedServiceInfo {
        id: service.service_id.clone(),
        name: service.name.clone(),
        stack: service.stack.clone(),
        labels: service.labels.clone(),
        hosts: hosts(&service.hosts),
        bound_middlewares: service.bound_middlewares.clone(),
        bound_load_balancers: service.bound_load_balancers.clone(),
        tasks: on_overlay.chain(on_host).collect(),
        error: service.error(),
    }
}

fn hosts(hosts: &BTreeMap<String, HostResolution>) -> BTreeMap<String, HostInfo> {
    let info = |host: &HostResolution| HostInfo {
        display_names: host.display_names.clone(),
        error: host.error.clone(),
    };
    hosts
        .iter()
        .map(|(name, host)| (name.clone(), info(host)))
        .collect()
}
