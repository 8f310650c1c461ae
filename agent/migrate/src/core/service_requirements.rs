//! Determines what a service needs while its swarm is migrated host by host: which hosts have its data, which
//! hosts can run it, and whether it may run in Docker Swarm and in Skep at the same time. The results
//! determine the order of the steps (`multi_host_steps.rs`).

use std::collections::BTreeSet;

use skep_model::*;
use skep_orchestrator::placement_labels::AFFINITY_LABEL;
use skep_orchestrator::state::{ClusterState, is_global, is_job, replicas_of};
use skep_orchestrator::volume_data::bind_mounts::is_within;
use skep_orchestrator::{constraint, gateway, labels};

use super::service_groups::groups;
use super::swarmkit::OldTask;

/// If this label of a service is `false`, the service stops in Docker Swarm before it starts in Skep. `true` lets
/// a service without data run in both, even if it looks like a scheduler.
pub const OVERLAP_LABEL: &str = "skep.migrate.overlap";

/// System directories that global services mount to monitor their hosts, often without `read_only`.
const SYSTEM_DIRS: [&str; 7] = [
    "/proc",
    "/sys",
    "/dev",
    "/run",
    "/var/run",
    "/var/log",
    "/var/lib/docker",
];

/// Paths that exist on every host, and that services mount read-only.
const COMMON_HOST_PATHS: [&str; 8] = [
    "/etc/localtime",
    "/etc/timezone",
    "/etc/hostname",
    "/etc/machine-id",
    "/etc/os-release",
    "/etc/ssl/certs",
    "/usr/share/zoneinfo",
    "/lib/modules",
];

fn is_system_path(path: &str) -> bool {
    path == "/" || SYSTEM_DIRS.iter().any(|dir| is_within(path, dir))
}

/// Whether a task can leave data in this mount.
fn holds_data(spec: &ServiceSpec, mount: &Mount) -> bool {
    let monitors_host = is_global(spec) && is_system_path(&mount.source);
    match mount.kind() {
        MountKind::Volume => !mount.source.is_empty(),
        MountKind::Bind => !mount.read_only && !mount.source.ends_with(".sock") && !monitors_host,
        _ => false,
    }
}

/// Whether this mount may contain files that the task needs and that exist only on its host. Read-only bind
/// mounts of a global service do not count, because such a service runs on every host.
fn is_host_data(spec: &ServiceSpec, mount: &Mount) -> bool {
    let source = mount.source.as_str();
    match mount.kind() {
        MountKind::Bind if mount.read_only => {
            let is_common =
                is_system_path(source) || COMMON_HOST_PATHS.iter().any(|path| is_within(source, path));
            !is_global(spec) && !is_common && !source.ends_with(".sock")
        }
        MountKind::Bind => holds_data(spec, mount),
        MountKind::Volume => {
            // The option `device` names either a directory or disk of the host, or a share such as `:/export`
            // or `//server/share`.
            let device = mount.volume.driver.options.get("device");
            let is_device = device.is_some_and(|path| path.starts_with('/') && !path.starts_with("//"));
            mount.is_local_volume() || is_device
        }
        MountKind::Tmpfs => false,
    }
}

/// Returns the mounts that tie the service's tasks to their old hosts.
pub fn host_data(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    let mounts = spec.task.container.mounts.iter();
    mounts.filter(|mount| !is_disabled(spec, AFFINITY_LABEL) && is_host_data(spec, mount))
}

/// Whether the mount's source is a template that depends on the node, or differs for each new task.
pub fn has_variable_source(mount: &Mount) -> bool {
    let mut fields = [".Node.", ".Task.ID", ".Task.Name"].into_iter();
    mount.source.contains("{{") && fields.any(|field| mount.source.contains(field))
}

pub fn has_host_data(spec: &ServiceSpec) -> bool {
    host_data(spec).next().is_some()
}

/// Whether the service has this label with the value `false`.
pub fn is_disabled(spec: &ServiceSpec, label: &str) -> bool {
    spec.labels.get(label).is_some_and(|value| value == "false")
}

/// Whether the service's tasks can leave data in a mount.
pub fn has_data(spec: &ServiceSpec) -> bool {
    let mut mounts = spec.task.container.mounts.iter();
    mounts.any(|mount| holds_data(spec, mount))
}

/// Whether the service may run in both swarms at the same time.
pub fn may_overlap(spec: &ServiceSpec) -> bool {
    !has_data(spec) && !must_run_once(spec)
}

/// Whether two tasks of the service could do the same work twice. Without the label, that is assumed of a
/// service that never has two tasks in Docker Swarm, and that no client reaches from outside.
pub fn must_run_once(spec: &ServiceSpec) -> bool {
    let starts_first = spec
        .update
        .is_some_and(|update| update.order() == UpdateOrder::StartFirst);
    let has_port = spec
        .endpoint
        .as_ref()
        .is_some_and(|endpoint| !endpoint.ports.is_empty());
    let is_lone = replicas_of(spec) == 1 && !starts_first && !has_port && !has_route(spec);
    labels::flag(&spec.labels, OVERLAP_LABEL).map_or(is_lone, |may_overlap| !may_overlap)
}

/// Whether the service asks for requests from the gateway, Traefik, caddy-docker-proxy or nginx-proxy.
fn has_route(spec: &ServiceSpec) -> bool {
    let container = &spec.task.container;
    let has_proxy_label = |labels: &Labels| {
        let is_for_traefik = |key: &str| key.starts_with("traefik.") && key.ends_with(".rule");
        let is_for_caddy = |key: &str| key.starts_with("caddy") && key.ends_with(".reverse_proxy");
        let has_rule = labels.keys().any(|key| is_for_traefik(key) || is_for_caddy(key));
        gateway::is_exposed(labels, false)
            || has_rule && labels::flag(labels, "traefik.enable") != Some(false)
    };
    has_proxy_label(&spec.labels)
        || has_proxy_label(&container.labels)
        || container
            .env
            .iter()
            .any(|entry| entry.starts_with("VIRTUAL_HOST="))
}

/// Returns the ids of the services that run in both swarms throughout the migration. Each task runs in the
/// swarm that its host belongs to.
pub fn in_both_swarms(state: &ClusterState) -> BTreeSet<ServiceId> {
    let follows_hosts = |id: &ServiceId| {
        let spec = &state.services[id].spec;
        is_global(spec) && may_overlap(spec)
    };
    let all = groups(state).into_iter().map(|group| group.services);
    all.filter(|ids| ids.iter().all(follows_hosts))
        .flatten()
        .collect()
}

/// Returns the ids of the nodes that hold data which the service still needs. `state` is the translated
/// swarm, and `tasks` are its old tasks.
pub fn data_hosts(service: &Service, state: &ClusterState, tasks: &[OldTask]) -> BTreeSet<NodeId> {
    let spec = &service.spec;
    let is_bound = has_host_data(spec);
    let running = tasks
        .iter()
        .filter(|task| is_bound && task.service_id == service.id && task.is_desired() && !is_job(spec));
    // A pin ties a task to its old node. Pins do not matter for a global service, whose tasks migrate with
    // their hosts. Nor do they matter for a service without replicas, which starts no tasks.
    let starts_pinned = !is_global(spec) && (is_job(spec) || replicas_of(spec) > 0);
    let pins = service
        .import
        .iter()
        .filter(|_| starts_pinned)
        .flat_map(|import| &import.pins);
    let ids = running
        .map(|task| &task.node_id)
        .chain(pins.map(|pin| &pin.node_id));
    ids.filter(|id| state.nodes.contains_key(*id)).cloned().collect()
}

pub fn restart_condition(spec: &ServiceSpec) -> RestartCondition {
    let policy = spec.task.restart.as_ref();
    policy.map_or(RestartCondition::Any, RestartPolicy::condition)
}

/// The value of `--restart-max-attempts`; 0 means no limit.
pub fn max_restart_attempts(spec: &ServiceSpec) -> u64 {
    spec.task.restart.as_ref().map_or(0, |policy| policy.max_attempts)
}

/// Whether every task that ends is replaced.
pub fn restarts_without_limit(spec: &ServiceSpec) -> bool {
    restart_condition(spec) == RestartCondition::Any && max_restart_attempts(spec) == 0
}

/// Whether the service should have long-running tasks.
pub fn wants_tasks(spec: &ServiceSpec) -> bool {
    !is_job(spec) && (is_global(spec) || replicas_of(spec) > 0)
}

/// Whether the service should have running tasks, and the node is eligible for one of them.
pub fn can_run_on(spec: &ServiceSpec, node: &Node) -> bool {
    wants_tasks(spec)
        && node.spec.availability() == Availability::Active
        && constraint::allows_node(&spec.task, node)
}
