//! Builds the JSON of a service for `docker service ls` and `inspect`, including its ports, virtual IPs and
//! update status. `control/orchestrator/src/swarm_summary.rs` counts the tasks for the REPLICAS column.

use std::borrow::Cow;

use serde::Serialize;
use serde_json::{Value, json};
use skep_model::{CronStatus, NetworkId, OpenEnum, PortConfig, ServiceSpec, UpdateState};
use skep_orchestrator::state::{is_job, is_vip_mode, networks_of};
use skep_orchestrator::swarm_summary::ServiceStatus;

use super::{MetaDto, VersionDto, addresses, format_time, is_empty};

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceDto<'a> {
    #[serde(rename = "ID")]
    pub id: String,
    #[serde(flatten)]
    pub meta: MetaDto,
    pub spec: Cow<'a, ServiceSpec>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous_spec: Option<Cow<'a, ServiceSpec>>,
    pub endpoint: Endpoint,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub update_status: Option<UpdateStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_status: Option<ServiceStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job_status: Option<JobStatus>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct JobStatus {
    job_iteration: VersionDto,
    last_execution: String,
}

#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Endpoint {
    spec: Value,
    #[serde(skip_serializing_if = "is_empty")]
    ports: Vec<PortConfig>,
    #[serde(rename = "VirtualIPs", skip_serializing_if = "is_empty")]
    virtual_ips: Vec<VirtualIp>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct VirtualIp {
    #[serde(rename = "NetworkID")]
    network_id: NetworkId,
    /// The address in CIDR notation.
    #[serde(rename = "Addr")]
    address: String,
}

#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct UpdateStatus {
    #[serde(skip_serializing_if = "is_empty")]
    state: OpenEnum<UpdateState>,
    #[serde(skip_serializing_if = "Option::is_none")]
    started_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    completed_at: Option<String>,
    #[serde(skip_serializing_if = "is_empty")]
    message: String,
    #[serde(rename = "SkepTaskID", skip_serializing_if = "is_empty")]
    task_id: skep_model::TaskId,
}

impl<'a> From<&'a skep_model::Service> for ServiceDto<'a> {
    fn from(service: &'a skep_model::Service) -> ServiceDto<'a> {
        // Swarm allocates no endpoint for a service without ports or virtual IPs (swarmkit
        // manager/allocator/network.go). It then shows an empty endpoint, whatever the endpoint mode is.
        let has_vips = is_vip_mode(service.spec.endpoint.as_ref()) && !networks_of(&service.spec).is_empty();
        let allocated = !service.ports.is_empty() || has_vips;
        ServiceDto {
            id: service.id.to_string(),
            meta: MetaDto::from(&service.meta),
            spec: addresses::service_spec(&service.spec),
            previous_spec: service.previous_spec.as_ref().map(addresses::service_spec),
            endpoint: Endpoint {
                spec: match service.spec.endpoint.as_ref().filter(|_| allocated) {
                    Some(spec) => json!(spec),
                    None => json!({}),
                },
                ports: service.ports.clone(),
                virtual_ips: service
                    .vips
                    .iter()
                    .map(|vip| VirtualIp {
                        network_id: vip.network_id.clone(),
                        address: vip.address.to_string(),
                    })
                    .collect(),
            },
            update_status: match &service.cron {
                Some(cron) => Some(cron_update_status(service, cron)),
                None => service.update_status.as_ref().map(|status| UpdateStatus {
                    state: status.state,
                    started_at: status.started_at.map(format_time),
                    completed_at: status.completed_at.map(format_time),
                    message: status.message.clone(),
                    task_id: status.task_id.clone(),
                }),
            },
            service_status: None,
            job_status: service
                .job
                .filter(|_| is_job(&service.spec))
                .map(|job| JobStatus {
                    job_iteration: VersionDto { index: job.iteration },
                    last_execution: format_time(job.last_execution.unwrap_or_default()),
                }),
        }
    }
}

/// Returns the update status of a service with a cron schedule. It is always "completed", because the docker
/// CLI would otherwise block until the service's next run.
fn cron_update_status(service: &skep_model::Service, cron: &CronStatus) -> UpdateStatus {
    let since = format_time(service.meta.created_at);
    let runs = cron.running().next().map_or("does not run now", |_| "runs now");
    UpdateStatus {
        state: UpdateState::Completed.into(),
        started_at: Some(since.clone()),
        completed_at: Some(since),
        message: format!("it runs by its schedule, and {runs}"),
        ..UpdateStatus::default()
    }
}
