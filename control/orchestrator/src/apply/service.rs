//! Creates, updates, rolls back and removes services, and allocates their published ports and virtual IPs.
//! Returns the errors "port ... is already in use by service", "service mode change is not allowed" and
//! "renaming services is not supported".
//!
//! A new service is refused unless its ports and addresses can be allocated immediately.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_model::*;

use super::context::{ApplyContext, ApplyResult, check_version};
use super::volume_records::pins;
use super::{cron, floating_ip, task_teardown};
use crate::cron::{raw_schedule, swarm_labels};
use crate::deployment_label;
use crate::errors::{failed_precondition, invalid, name_conflict, not_found, refuse};
use crate::floating_ip::{address_of, scope_of};
use crate::gateway::{self, name_bindings};
use crate::ipam::{self, AddressAllocator, Family};
use crate::network::port_limit::check_port_limit;
use crate::network::{address_port_conflicts, default_egress, policy};
use crate::secret_config::{check_references, revisions};
use crate::state::*;
use crate::volume_data::records::duplicates;

/// Log2 of the number of rows in a published service's load-balancing table. A node stores the table only if
/// the node has enough space.
const ROWS_LOG2: u32 = 12;
/// The id of the algorithm that fills the load-balancing table: 64-bit rendezvous hashing of the task id.
const ROWS_ALGORITHM: u32 = 1;

pub fn create(state: &mut ClusterState, at: ApplyContext, c: &CreateService) -> ApplyResult {
    let is_gateway = gateway::is_gateway(&c.spec);
    if is_gateway && let Some(existing) = gateway::gateway(state) {
        return Err(name_conflict("gateway", &existing.spec.name));
    }
    check_spec(state, &c.spec, None)?;
    let name = &c.spec.name;
    if state.service_named(name).is_some() || state.services.contains_key(&c.id) {
        return Err(name_conflict("service", name));
    }
    let mut service = Service {
        id: c.id.clone(),
        meta: at.new_meta(),
        user_version: at.index,
        spec: c.spec.clone(),
        previous_spec: None,
        ports: Vec::new(),
        vips: Vec::new(),
        rows: RowsSpec {
            seed: state.cluster.as_ref().map_or(0, |c| c.mesh_seed),
            rows_log2: ROWS_LOG2,
            algorithm: ROWS_ALGORITHM,
        },
        spec_version: at.index,
        update_status: None,
        update_progress: None,
        job: is_job(&c.spec).then_some(JobStatus {
            iteration: 0,
            last_execution: Some(at.now),
        }),
        cron: None,
        bound_names: Vec::new(),
        first_deployment: deployment_label::number(&c.spec),
        originals: Vec::new(),
        had_several_replicas: false,
        import: None,
    };
    revisions::pin(state, None, &mut service.spec);
    service.originals = duplicates::originals(state, &service);
    cron::sync_status(state, at, None, &mut service);
    service.ports = allocate_ports(state, &service)?;
    service.vips = allocate_vips(state, at, &service)?;
    state.services.insert(c.id.clone(), Arc::new(service));
    name_bindings::update(state, &c.id);
    pins::pin_service(state, &c.id);
    if is_gateway {
        save_gateway(state, None);
    }
    Ok(Applied::default())
}

/// Updates or rolls back a service. The checks run in the same order as in swarmkit
/// (manager/controlapi/service.go UpdateService).
pub fn update(state: &mut ClusterState, at: ApplyContext, c: &UpdateService) -> ApplyResult {
    let old = state
        .services
        .get(&c.id)
        .cloned()
        .ok_or_else(|| not_found("service", &c.id))?;
    check_version(&old.meta, old.user_version, c.version)?;
    let spec = if c.rollback {
        old.previous_spec.clone().ok_or_else(|| {
            let message = format!("service {} does not have a previous spec", c.id);
            failed_precondition(message)
        })?
    } else {
        let mut spec = c.spec.clone();
        revisions::pin(state, Some(&old), &mut spec);
        spec
    };
    if mode_of(&spec) != mode_of(&old.spec) {
        return Err(refuse(Code::Unimplemented, "service mode change is not allowed"));
    }
    if spec.name != old.spec.name {
        return Err(refuse(Code::Unimplemented, "renaming services is not supported"));
    }
    if gateway::is_gateway(&spec) != gateway::is_gateway(&old.spec) {
        let message =
            "a service cannot become the gateway, nor the other way round: use 'skep gateway on' and 'off'";
        return Err(refuse(Code::Unimplemented, message));
    }
    let mut service = with_spec(state, at, &old, spec)?;
    if c.rollback || !deployment_label::is_later_step(&old.spec, &service.spec) {
        service.previous_spec = Some(old.spec.clone());
    }
    service.had_several_replicas |= replicas_of(&old.spec) > 1;
    service.update_progress = None;
    // An update reruns a job, unless the service has a schedule.
    if let Some(job) = service.job.as_mut().filter(|_| service.cron.is_none()) {
        job.iteration += 1;
        job.last_execution = Some(at.now);
    }
    service.update_status = c.rollback.then(|| UpdateStatus {
        state: UpdateState::RollbackStarted.into(),
        started_at: Some(at.now),
        message: "manually requested rollback".to_string(),
        ..UpdateStatus::default()
    });
    at.touch(&mut service.meta);
    service.user_version = at.index;
    quarantine_vips(state, at, &old, &service);
    state.services.insert(c.id.clone(), Arc::new(service));
    name_bindings::update(state, &c.id);
    pins::pin_service(state, &c.id);
    Ok(Applied::default())
}

/// Checks a new spec, and returns a copy of the service with that spec. Allocates the ports and virtual IPs
/// that the spec needs.
fn with_spec(
    state: &ClusterState,
    at: ApplyContext,
    old: &Service,
    mut spec: ServiceSpec,
) -> Result<Service, Rejection> {
    check_spec(state, &spec, Some(old))?;
    revisions::replace_missing(state, &mut spec);
    let mut service = old.clone();
    if spec != old.spec {
        service.spec_version = at.index;
    }
    service.spec = spec;
    let swarm = swarm_labels(state);
    cron::sync_status(state, at, raw_schedule(&swarm, &old.spec.labels), &mut service);
    service.ports = allocate_ports(state, &service)?;
    service.vips = allocate_vips(state, at, &service)?;
    Ok(service)
}

fn quarantine_vips(state: &mut ClusterState, at: ApplyContext, old: &Service, new: &Service) {
    for gone in old.vips.iter().filter(|v| !new.vips.contains(v)) {
        state.quarantine(&gone.network_id, gone.address, Quarantine::free(at.now));
    }
}

/// Rolls a service back after a failed update. `old` is the stored service, and `next` is the same service
/// with its new update status. The failed spec is dropped, so no later rollback restores it. If the rollback
/// is impossible, for example because a network was removed, the returned service has a paused update
/// instead.
pub(super) fn roll_back(state: &mut ClusterState, at: ApplyContext, old: &Service, next: Service) -> Service {
    let spec = old.previous_spec.clone();
    let spec = spec.ok_or_else(|| failed_precondition("no previous spec is available"));
    match spec.and_then(|spec| with_spec(state, at, &next, spec)) {
        Ok(mut service) => {
            service.previous_spec = None;
            // Count the rollback as a user's change. A client that read the service earlier then gets a
            // version conflict, and cannot write the failed spec back.
            service.user_version = at.index;
            service.update_progress = None;
            quarantine_vips(state, at, old, &service);
            service
        }
        Err(refused) => {
            let mut service = next;
            if let Some(status) = &mut service.update_status {
                status.state = UpdateState::Paused.into();
                status.message = format!(
                    "update paused: cannot roll back service because {}",
                    refused.message
                );
            }
            service
        }
    }
}

/// Removes the service and marks its tasks for removal. The planner deletes each task after the task has
/// ended.
pub fn remove(state: &mut ClusterState, at: ApplyContext, c: &RemoveService) -> ApplyResult {
    let service = state
        .services
        .remove(&c.id)
        .ok_or_else(|| not_found("service", &c.id))?;
    if gateway::is_gateway(&service.spec) {
        save_gateway(state, Some(&service.spec));
    }
    for vip in &service.vips {
        state.quarantine(&vip.network_id, vip.address, Quarantine::free(at.now));
    }
    let tasks: Vec<TaskId> = state.tasks.by(By::Service, &c.id).map(|t| t.id.clone()).collect();
    for id in tasks {
        task_teardown::raise_desired_state(state, at, &id, TaskState::Remove);
        copy_labels(state, &id, &service.spec.labels);
    }
    Ok(Applied::default())
}

/// Gives a task the last labels of its removed service. Their rules apply until the task has stopped.
fn copy_labels(state: &mut ClusterState, id: &TaskId, labels: &Labels) {
    if let Some(task) = state.tasks.get(id).filter(|task| task.service.labels != *labels) {
        let mut task = Task::clone(task);
        task.service.labels.clone_from(labels);
        state.tasks.insert(id.clone(), Arc::new(task));
    }
}

/// Saves the spec of a removed gateway, which holds its settings, middlewares and allow list. Without the
/// saved spec, re-enabling the gateway would leave routes unprotected.
fn save_gateway(state: &mut ClusterState, spec: Option<&ServiceSpec>) {
    if let Some(cluster) = &mut state.cluster {
        Arc::make_mut(cluster).saved_gateway = spec.cloned().map(Box::new);
    }
}

/// Checks a spec against the swarm's state. `old` is the service that is being updated, or `None` for a new
/// service.
fn check_spec(state: &ClusterState, spec: &ServiceSpec, old: Option<&Service>) -> Result<(), Rejection> {
    let id = old.map_or(ServiceId::NONE, |old| &old.id);
    cron::check_service(state, spec)?;
    check_networks(state, spec)?;
    policy::check_service(state, spec)?;
    default_egress::check_service(state, spec)?;
    floating_ip::check_labels(state, spec, old.map(|old| &old.spec))?;
    check_port_conflicts(state, spec, id)?;
    address_port_conflicts::check(state, spec, id)?;
    check_port_limit(state, spec, id)?;
    check_references(state, &spec.task.container)
}

fn requested_ports(spec: &ServiceSpec) -> &[PortConfig] {
    spec.endpoint.as_ref().map_or(&[], |endpoint| &endpoint.ports)
}

fn check_networks(state: &ClusterState, spec: &ServiceSpec) -> Result<(), Rejection> {
    let requested = networks_of(spec).iter();
    for requested in requested.filter(|n| predefined_name(&n.target).is_none()) {
        let network = state
            .networks
            .get(&requested.target)
            .ok_or_else(|| not_found("network", &requested.target))?;
        if network.spec.ingress {
            let name = &network.spec.name;
            return Err(invalid(format!(
                "Service cannot be explicitly attached to the ingress network \"{name}\""
            )));
        }
    }
    if uses_ingress(requested_ports(spec)) && state.ingress().is_none() {
        return Err(failed_precondition(
            "service needs ingress network, but no ingress network is present",
        ));
    }
    Ok(())
}

/// Refuses ports that another service publishes. Two services may share a mesh port if their labels name
/// different floating IPs, or if only one of them names a floating IP. Two services may also both publish a
/// port in host mode, because their tasks can run on different nodes (swarmkit manager/controlapi/service.go
/// `checkPortConflicts`).
fn check_port_conflicts(
    state: &ClusterState,
    spec: &ServiceSpec,
    service_id: &ServiceId,
) -> Result<(), Rejection> {
    let requested = requested_ports(spec).iter().filter(|p| p.published_port != 0);
    let requested: BTreeMap<PortKey, &PortConfig> =
        requested.map(|p| ((p.protocol, p.published_port), p)).collect();
    if requested.is_empty() {
        return Ok(());
    }
    let scope = address_of(spec).unwrap_or(None);
    for service in state.services.values().filter(|s| s.id != service_id) {
        let has_other_scope = scope_of(service) != scope;
        for existing in &service.ports {
            let same = requested.get(&(existing.protocol, existing.published_port));
            let clash = same.filter(|p| match (p.publish_mode(), existing.publish_mode()) {
                (PublishMode::Host, PublishMode::Host) => false,
                (PublishMode::Ingress, PublishMode::Ingress) => !has_other_scope,
                _ => true,
            });
            let Some(port) = clash else { continue };
            let how = match existing.publish_mode() {
                PublishMode::Ingress => "an ingress",
                PublishMode::Host => "a host-published",
            };
            return Err(invalid(format!(
                "port '{}' is already in use by service '{}' ({}) as {how} port",
                port.published_port, service.spec.name, service.id
            )));
        }
    }
    Ok(())
}

/// Returns the spec's ports. A mesh port without a published number keeps its earlier number or gets a free
/// dynamic port.
fn allocate_ports(state: &ClusterState, service: &Service) -> Result<Vec<PortConfig>, Rejection> {
    let requested = requested_ports(&service.spec);
    if requested.iter().all(|p| p.published_port != 0) {
        return Ok(requested.to_vec());
    }
    let mut used = ipam::used_ports(state, service);
    used.extend(
        requested
            .iter()
            .filter(|p| p.published_port != 0)
            .map(|p| (p.protocol, p.published_port)),
    );
    let needs_number =
        |port: &&mut PortConfig| port.published_port == 0 && port.publish_mode() == PublishMode::Ingress;
    let without_published_port = |existing: &PortConfig| PortConfig {
        published_port: 0,
        ..existing.clone()
    };
    let mut ports = requested.to_vec();
    // First give existing ports their previous numbers, so that a new port cannot take one of those numbers.
    for port in ports.iter_mut().filter(needs_number) {
        let previous = service.ports.iter().find(|existing| {
            without_published_port(existing) == *port
                && used.insert((existing.protocol, existing.published_port))
        });
        if let Some(previous) = previous {
            port.published_port = previous.published_port;
        }
    }
    for port in ports.iter_mut().filter(needs_number) {
        port.published_port = ipam::take_port(&mut used, port.protocol)
            .ok_or_else(|| failed_precondition("no dynamic port is left to publish"))?;
    }
    Ok(ports)
}

/// Returns one virtual IP per address family and network, if the service is in VIP mode. The service keeps
/// its existing virtual IPs.
fn allocate_vips(
    state: &ClusterState,
    at: ApplyContext,
    service: &Service,
) -> Result<Vec<VirtualIp>, Rejection> {
    if !is_vip_mode(service.spec.endpoint.as_ref()) {
        return Ok(Vec::new());
    }
    let ingress = state.ingress().filter(|_| uses_ingress(&service.ports));
    let requested = networks_of(&service.spec).iter().map(|n| &n.target);
    let requested = requested.filter(|id| !state.is_node_local(id));
    let network_ids: Vec<&NetworkId> = ingress.map(|n| &n.id).into_iter().chain(requested).collect();
    let allocated: BTreeSet<&NetworkId> = service.vips.iter().map(|v| &v.network_id).collect();
    let mut allocator = None;
    let mut vips = Vec::new();
    for id in network_ids {
        if allocated.contains(id) {
            vips.extend(service.vips.iter().filter(|v| v.network_id == id).cloned());
            continue;
        }
        let allocator = allocator.get_or_insert_with(|| AddressAllocator::new(state, at.now));
        let network = state.networks.get(id);
        // Skep does not use the virtual IP on the ingress network. The address exists only because some tools
        // expect it.
        let addresses = network.and_then(|n| match n.spec.ingress {
            true => Some(vec![allocator.allocate_one(n, Family::V4)?]),
            false => allocator.allocate(n),
        });
        let addresses = addresses
            .ok_or_else(|| failed_precondition("could not find an available IP while allocating VIP"))?;
        vips.extend(addresses.into_iter().map(|address| VirtualIp {
            network_id: id.clone(),
            address,
        }));
    }
    Ok(vips)
}
