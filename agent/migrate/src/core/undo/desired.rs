//! Selects the Skep objects to migrate back, and adapts them to Docker. For example, Docker needs a
//! constraint to keep a task with its volume, and lets only one service publish a given port.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use skep_migrate_common::loss::Loss;
use skep_model::kept_labels::KEEP_AFFINITY_LABEL;
use skep_model::*;
use skep_orchestrator::placement_labels::{AFFINITY_LABEL, IGNORE_CONSTRAINTS_LABEL};
use skep_orchestrator::secret_config;
use skep_orchestrator::state::{
    By, ClusterState, has_ended, is_global, is_job, mode_of, node_name, replicas_of, should_run,
};
use skep_orchestrator::volume_data::affinity;
use skep_orchestrator::volume_data::records::pins;
use skep_orchestrator::{constraint, cron, floating_ip, imported_services, labels};

use super::normalized::{Dependency, NormalizedState};
use super::scope::Scope;
use super::skep_only_features;
use crate::core::loss_notes::Notes;
use crate::core::service_requirements::{
    has_host_data, host_data, restart_condition, restarts_without_limit,
};
use crate::core::swarmkit::OldSwarm;
use crate::core::translate::node_named;

#[derive(Default)]
pub struct DesiredState {
    pub objects: NormalizedState,
    /// The services that should not run now but that Docker would start, each with the reason.
    pub dormant: BTreeMap<String, &'static str>,
    /// The running services with a limited restart policy. Docker may not replace their stopped tasks, and
    /// counts a replacement as a restart attempt.
    pub non_restarting: BTreeSet<String>,
    /// The id that each service has in Skep, by name.
    pub service_ids: BTreeMap<String, ServiceId>,
}

impl DesiredState {
    /// `current` is the current state of the Docker swarm.
    pub fn new(
        skep: &ClusterState,
        docker: &OldSwarm,
        current: &NormalizedState,
        scope: &Scope,
        notes: &mut Notes,
    ) -> DesiredState {
        let mut objects = NormalizedState::from_state(skep);
        let is_selected =
            |spec: &ServiceSpec| scope.has_service(spec) && !skep_only_features::is_internal_service(spec);
        objects.services.retain(|_, spec| is_selected(spec));
        let used: BTreeSet<Dependency> = objects
            .services
            .values()
            .flat_map(|spec| objects.dependencies(spec))
            .collect();
        objects.networks.retain(|name, network| {
            let is_used = !network.spec.ingress && used.contains(&Dependency::Network(name.clone()));
            is_used || scope.is_everything()
        });
        objects.secrets_and_configs.retain(|(kind, name), spec| {
            used.contains(&Dependency::SecretOrConfig(*kind, name.clone()))
                || (scope.is_everything() && !secret_config::is_internal(spec))
        });
        let mut desired = DesiredState {
            objects,
            ..DesiredState::default()
        };
        for service in skep.services.values() {
            if let Some(spec) = desired.objects.services.get_mut(&service.spec.name) {
                map_node_ids(skep, docker, spec);
                pin_to_data(skep, docker, service, spec, notes);
                remove_migration_labels(spec, current);
                if docker.services.iter().all(|other| other.id != service.id) {
                    keep_volume_names(spec, &service.id, notes);
                }
                desired.service_ids.insert(spec.name.clone(), service.id.clone());
                desired.classify(skep, service);
            }
        }
        desired.resolve_port_conflicts(notes);
        // Only a partial undo can have subnet conflicts. A full undo replaces or removes all of Docker's
        // networks, which frees their subnets.
        if !scope.is_everything() {
            desired.resolve_subnet_conflicts(current, notes);
        }
        desired
    }

    fn classify(&mut self, skep: &ClusterState, service: &Service) {
        let spec = &service.spec;
        let tasks = || skep.tasks.values().filter(|task| task.service_id == service.id);
        let is_live = tasks().any(|task| should_run(task) && !has_ended(task));
        let may_end = is_job(spec) || restart_condition(spec) != RestartCondition::Any;
        let name = spec.name.clone();
        if mode_of(spec) == "replicated" && replicas_of(spec) == 0 {
            return;
        }
        if spec.labels.contains_key(cron::SCHEDULE_LABEL) {
            self.dormant.insert(name, "Docker has no schedules");
        } else if may_end && !is_live && tasks().next().is_some() {
            self.dormant.insert(name, "its tasks have finished");
        } else if is_live && !is_job(spec) && !restarts_without_limit(spec) {
            self.non_restarting.insert(name);
        }
    }

    /// Resolves conflicts between services that publish the same port. Skep allows that on different floating
    /// IPs, but Docker does not. A service without a floating IP takes precedence, and keeps the port.
    fn resolve_port_conflicts(&mut self, notes: &mut Notes) {
        let mut specs: Vec<&mut ServiceSpec> = self.objects.services.values_mut().collect();
        specs.sort_by_key(|spec| spec.labels.contains_key(floating_ip::ADDRESS_LABEL));
        let mut owners: BTreeMap<PortKey, String> = BTreeMap::new();
        for spec in specs {
            let Some(endpoint) = &mut spec.endpoint else {
                continue;
            };
            endpoint.ports.retain(|port| {
                if port.publish_mode() != PublishMode::Ingress || port.published_port == 0 {
                    return true;
                }
                let owner = owners.entry((port.protocol, port.published_port));
                let owner = owner.or_insert_with(|| spec.name.clone());
                if *owner != spec.name {
                    notes.add_loss(
                        Loss::Settings,
                        format!(
                            "service {}: it loses the port {}, which in Docker only {owner} can publish",
                            spec.name, port.published_port
                        ),
                    );
                }
                *owner == spec.name
            });
        }
    }

    /// Resolves subnet conflicts, which arise because both swarms allocate from the same pool. Docker accepts
    /// a network whose subnet is taken, but never starts its tasks.
    fn resolve_subnet_conflicts(&mut self, current: &NormalizedState, notes: &mut Notes) {
        let subnets = |network: &Network| -> Vec<IpNet> {
            let configs = network
                .spec
                .subnets()
                .iter()
                .filter(|_| !network.spec.is_node_local());
            configs.filter_map(|config| config.subnet.parse().ok()).collect()
        };
        let is_unchanged = |network: &&Network| !self.objects.networks.contains_key(&network.spec.name);
        let taken: Vec<IpNet> = current
            .networks
            .values()
            .filter(is_unchanged)
            .flat_map(subnets)
            .collect();
        for (name, network) in &mut self.objects.networks {
            let is_taken = |net: &IpNet| {
                taken
                    .iter()
                    .any(|other| other.contains(net) || net.contains(other))
            };
            if let Some(subnet) = subnets(network).into_iter().find(is_taken) {
                let text =
                    format!("network {name}: it gets another subnet, because {subnet} is taken in Docker");
                notes.differences.push(text);
                network.spec.ipam.get_or_insert_default().configs.clear();
            }
        }
    }
}

/// Returns Docker's node for the same host. Falls back to matching by name, because a host that has rejoined
/// has a new id.
pub fn docker_node<'a>(docker: &'a OldSwarm, node: &Node) -> Option<&'a Node> {
    let same = docker.nodes.iter().find(|candidate| candidate.id == node.id);
    let named = node_named(docker, node_name(node));
    let is_up = |candidate: &&Node| candidate.state() != NodeState::Down;
    same.filter(is_up).or(named.filter(is_up)).or(same).or(named)
}

/// Replaces `{{.Service.ID}}` in the mounts' sources with the id that the service had. Call this if Docker gives
/// the service a new id, because it would then start on new, empty volumes.
pub fn keep_volume_names(spec: &mut ServiceSpec, id: &ServiceId, notes: &mut Notes) {
    for mount in &mut spec.task.container.mounts {
        let expand = |part: &str| match part.split_once("{{") {
            Some((text, action)) if action.trim_matches([' ', '-', '}']) == ".Service.ID" => {
                format!("{text}{id}")
            }
            _ => part.to_string(),
        };
        let source = String::from_iter(mount.source.split_inclusive("}}").map(expand));
        if source != mount.source {
            notes.differences.push(format!(
                "service {}: it gets a new id, so it mounts {source} at {} by that name. Put that into your stack file",
                spec.name, mount.target
            ));
            mount.source = source;
        }
    }
}

/// Removes the labels that `--no-affinity` has added. They mean nothing to Docker, and are no change of the
/// user's.
fn remove_migration_labels(spec: &mut ServiceSpec, current: &NormalizedState) {
    if spec.labels.remove(KEEP_AFFINITY_LABEL).is_none() {
        return;
    }
    let in_docker = current.services.get(&spec.name);
    match in_docker.and_then(|spec| spec.labels.get(AFFINITY_LABEL)) {
        Some(value) => spec.labels.insert(AFFINITY_LABEL.to_string(), value.clone()),
        None => spec.labels.remove(AFFINITY_LABEL),
    };
}

/// Removes the constraints that Skep ignores because of `skep.volume.ignore-constraints`. They name the node
/// that the data has left, so Docker would find no node that also has the data.
fn remove_ignored_constraints(spec: &mut ServiceSpec, data_node: &Node) {
    if labels::flag(&spec.labels, IGNORE_CONSTRAINTS_LABEL) == Some(true)
        && let Some(placement) = &mut spec.task.placement
    {
        let is_ignored =
            |text: &str| constraint::parse(text).is_ok_and(|rule| rule.is_pin() && !rule.is_met(data_node));
        placement.constraints.retain(|text| !is_ignored(text));
    }
}

fn map_node_ids(skep: &ClusterState, docker: &OldSwarm, spec: &mut ServiceSpec) {
    let constraints = spec
        .task
        .placement
        .iter_mut()
        .flat_map(|placement| &mut placement.constraints);
    for text in constraints.filter(|text| text.trim_start().starts_with("node.id")) {
        let named = skep.nodes.values().find(|node| text.contains(node.id.as_str()));
        if let Some((node, mapped)) = named.and_then(|node| Some((node, docker_node(docker, node)?))) {
            *text = text.replace(node.id.as_str(), &mapped.id);
        }
    }
}

/// Whether the service must stay on its hosts: Skep pins it to a volume, or it uses files of a host.
fn needs_its_hosts(skep: &ClusterState, service: &Service) -> bool {
    let spec = &service.spec;
    let mut tasks = skep.tasks.by(By::Service, &service.id);
    affinity::pin(spec).is_some()
        || tasks.any(|task| should_run(task) && pins::is_pinned(skep, task))
        || !is_job(spec) && host_data(spec).any(|mount| !mount.is_local_volume())
}

/// Adds constraints that restrict the service to the hosts that have its data.
fn pin_to_data(
    skep: &ClusterState,
    docker: &OldSwarm,
    service: &Service,
    spec: &mut ServiceSpec,
    notes: &mut Notes,
) {
    if is_global(spec) {
        return;
    }
    if !needs_its_hosts(skep, service) {
        if has_host_data(spec) && !is_job(spec) && skep.nodes.len() > 1 {
            notes.differences.push(format!(
                "service {}: it is not pinned, so Docker may start its tasks on hosts with an empty or stale volume",
                spec.name
            ));
        }
        return;
    }
    let tasks = || skep.tasks.values().filter(|task| task.service_id == service.id);
    let any_is_wanted = tasks().any(|task| should_run(task));
    let nodes = tasks()
        .filter(|task| should_run(task) || !any_is_wanted)
        .filter_map(|task| {
            let has_run = task.ran_at.is_some();
            let data_node = skep
                .nodes
                .get(if has_run { &task.node_id } else { &task.volume_node });
            data_node.or_else(|| skep.nodes.get(imported_services::pinned_node(skep, task)?))
        });
    let nodes = Vec::from_iter(nodes);
    let with_data: BTreeSet<&str> = nodes.iter().map(|node| node_name(node)).collect();
    if let (1, Some(node)) = (with_data.len(), nodes.first()) {
        remove_ignored_constraints(spec, docker_node(docker, node).unwrap_or(node));
    }
    // Check the constraints against the labels that the nodes will have after the undo. Those are Skep's
    // labels for the nodes that Skep knows, and Docker's labels for the others.
    let is_known = |other: &&Node| {
        skep.nodes
            .values()
            .any(|node| node_name(node) == node_name(other))
    };
    let all = skep.nodes.values().map(AsRef::as_ref);
    let all = all.chain(docker.nodes.iter().filter(|other| !is_known(other)));
    let fitting = all.filter(|node| constraint::allows_node(&service.spec.task, node));
    let others: BTreeSet<&str> = fitting
        .map(node_name)
        .filter(|name| !with_data.contains(name))
        .collect();
    let added: Vec<String> = match Vec::from_iter(&with_data).as_slice() {
        [] => return,
        [_] if others.is_empty()
            && spec.task.constraints().len() == service.spec.task.constraints().len() =>
        {
            return;
        }
        [only] => vec![format!("node.hostname=={only}")],
        _ => {
            notes.add_uncertainty(Loss::Data, format!(
                "service {}: its data is on several hosts, and Docker may start a task on the host of another task",
                spec.name
            ));
            others
                .iter()
                .map(|name| format!("node.hostname!={name}"))
                .collect()
        }
    };
    if !added.is_empty() {
        notes.differences.push(format!(
            "service {}: it gets the constraint {}, which keeps it with its data. Put that into your stack file",
            spec.name,
            added.join(" and ")
        ));
        spec.task
            .placement
            .get_or_insert_default()
            .constraints
            .extend(added);
    }
}
