//! Says what a service needs while its swarm moves host by host: which hosts have its data, which hosts can run it, and whether it
//! may run in Docker Swarm and in Skep at the same time. `steps.rs` orders the move by these answers.

use std::collections::BTreeSet;

use skep_swarm::core::constraint;
use skep_swarm::core::placement::{AFFINITY_LABEL, is_local_volume};
use skep_swarm::core::state::{ClusterState, is_job, replicas_of};
use skep_swarm::model::*;

use super::groups::groups;
use super::old::OldTask;

/// If this label of a service is `false`, the service stops in Docker Swarm before it starts in Skep.
pub const OVERLAP_LABEL: &str = "skep.migrate.overlap";

pub fn is_global(spec: &ServiceSpec) -> bool {
    matches!(
        spec.mode,
        Some(ServiceMode::Global(_) | ServiceMode::GlobalJob(_))
    )
}

/// Global services mount these folders to watch their hosts, often without `read_only`.
const OF_THE_HOST: [&str; 7] = [
    "/proc",
    "/sys",
    "/dev",
    "/run",
    "/var/run",
    "/var/log",
    "/var/lib/docker",
];

/// Whether a task can leave data in this mount.
fn holds_data(spec: &ServiceSpec, mount: &Mount) -> bool {
    let is_below = |folder: &&str| {
        mount
            .source
            .strip_prefix(*folder)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let watches = is_global(spec) && (mount.source == "/" || OF_THE_HOST.iter().any(is_below));
    match mount.kind() {
        MountKind::Volume => !mount.source.is_empty(),
        MountKind::Bind => !mount.read_only && !mount.source.ends_with(".sock") && !watches,
        _ => false,
    }
}

fn is_off(spec: &ServiceSpec, label: &str) -> bool {
    spec.labels.get(label).is_some_and(|value| value == "false")
}

/// Whether the service may run on both sides at the same time.
pub fn may_overlap(spec: &ServiceSpec) -> bool {
    let has_data = spec
        .task
        .container
        .mounts
        .iter()
        .any(|mount| holds_data(spec, mount));
    !has_data && !is_off(spec, OVERLAP_LABEL)
}

/// The ids of the services that run on both sides during the whole move, each task on the side of its host.
pub fn on_both_sides(state: &ClusterState) -> BTreeSet<String> {
    let follows_hosts = |id: &String| {
        let spec = &state.services[id].spec;
        is_global(spec) && may_overlap(spec)
    };
    let all = groups(state).into_iter().map(|group| group.services);
    all.filter(|ids| ids.iter().all(follows_hosts))
        .flatten()
        .collect()
}

/// The ids of the nodes on which the service has data that it must find again. `state` is the translation of the swarm with `tasks`.
pub fn data_hosts(service: &Service, state: &ClusterState, tasks: &[OldTask]) -> BTreeSet<String> {
    let spec = &service.spec;
    let is_local = |mount: &Mount| {
        // The option `device` names a folder or a disk of the host, or else a share such as `:/export` or `//server/share`.
        let device = mount.volume.driver.options.get("device");
        let is_device = device.is_some_and(|path| path.starts_with('/') && !path.starts_with("//"));
        holds_data(spec, mount) && (mount.kind() == MountKind::Bind || is_local_volume(mount) || is_device)
    };
    if is_off(spec, AFFINITY_LABEL) || !spec.task.container.mounts.iter().any(is_local) {
        return BTreeSet::new();
    }
    let running = tasks
        .iter()
        .filter(|task| task.service_id == service.id && task.is_wanted() && !is_job(spec));
    let pinned = state.tasks.values().filter(|task| task.service_id == service.id);
    let ids = running.map(|task| &task.node_id);
    let ids = ids.chain(pinned.map(|task| &task.volume_node));
    ids.filter(|id| state.nodes.contains_key(*id)).cloned().collect()
}

/// Whether the service wants to have running tasks, and the node could get one of them.
pub fn can_run_on(spec: &ServiceSpec, node: &Node) -> bool {
    let has_tasks = !is_job(spec) && (is_global(spec) || replicas_of(spec) > 0);
    let constraints = spec
        .task
        .placement
        .iter()
        .flat_map(|placement| &placement.constraints);
    let constraints: Vec<String> = constraints.cloned().collect();
    has_tasks
        && node.spec.availability() == Availability::Active
        && constraint::unmet(&constraints, node).is_none()
}
