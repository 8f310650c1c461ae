//! Keeps a service from writing to a volume beside its *duplicate*: another service with the same image (of any
//! tag), entrypoint, arguments, environment, configs and writable mount. Renaming a service in a stack file
//! creates a duplicate, because `docker stack deploy` keeps the old service.
//!
//! The newer service waits while the older one has replicas that may run. The older one waits only while the
//! newer one runs, which happens if it had finished or was scaled to 0. If an update makes the older service
//! differ, the newer one waits until the tasks from before that update have ended.

use std::collections::BTreeSet;

use skep_model::api::advice::Advice;
use skep_model::kept_labels::KEEP_SHARED_LABEL;
use skep_model::*;

use super::{lookup, pins};
use crate::labels;
use crate::placement_labels::SHARED_LABEL;
use crate::state::*;
use crate::task_diff::is_up_to_date;
use crate::volume_data::affinity;
use crate::volume_data::bind_mounts::is_within;
use crate::volume_data::image_name::repository;
use crate::volume_data::local_volumes::{self, Wait};

/// Services of one stack that are created within this time come from one stack file.
const DEPLOYMENT_PERIOD: Nanos = 60 * SECOND;

/// A volume that a task must leave to a duplicate of its service.
pub struct Conflict<'a> {
    service: &'a Service,
    duplicate: &'a Service,
    volume: String,
    /// The nodes on which the duplicate uses the volume.
    pub nodes: BTreeSet<&'a NodeId>,
    /// Whether the task is pinned to the duplicate's volume, or would start empty on any other node.
    pub is_pinned: bool,
}

impl Conflict<'_> {
    pub fn problem(&self) -> String {
        format!(
            "service {} uses volume {}, and service {} is a duplicate of it",
            self.duplicate.spec.name, self.volume, self.service.spec.name
        )
    }

    pub fn advice(&self) -> Advice {
        let name = &self.duplicate.spec.name;
        Advice::new(
            format!(
                "if both can safely write to the same files, as a database cannot, give {} the labels \
                 {SHARED_LABEL}=true and {KEEP_SHARED_LABEL}=true; see the tasks of {name}",
                self.service.spec.name
            ),
            format!("docker service ps {name}"),
        )
        .or_last_resort(
            format!("if {name} is no longer needed, remove it"),
            "that service, but not its volume",
            format!("docker service rm {name}"),
        )
    }

    pub fn wait(&self) -> Wait {
        let (text, reason) = (self.error(), ErrorReason::Duplicate);
        Wait { text, reason }
    }

    /// The error of the waiting task.
    pub fn error(&self) -> String {
        format!("{}. Choices: {}", self.problem(), self.advice())
    }
}

/// Returns the volumes that the task must leave to duplicates of its service.
pub fn conflicts<'a>(state: &'a ClusterState, task: &Task) -> Vec<Conflict<'a>> {
    let Some(service) = state.services.get(&task.service_id) else {
        return Vec::new();
    };
    let mut conflicts = Vec::new();
    for mount in task.spec.container.mounts.iter().filter(|mount| !mount.read_only) {
        let others = state.services.by(By::Writes, &mount.source);
        for duplicate in others.filter(|other| !may_share(service, other, mount)) {
            let ignores_configs =
                service.originals.contains(&duplicate.id) || duplicate.originals.contains(&service.id);
            let is_same = |spec: &TaskSpec| {
                is_same_program(&service.spec.task, spec, mount)
                    && (ignores_configs || has_same_configs(state, &service.spec.task, spec))
            };
            let is_older = duplicate.meta.created_at < service.meta.created_at;
            let is_duplicate = is_same(&duplicate.spec.task);
            let was_duplicate = is_older && duplicate.previous_spec.iter().any(|spec| is_same(&spec.task));
            if !is_duplicate && !was_duplicate {
                continue;
            }
            let Some(volume) = volume_of(state, task, mount) else {
                continue;
            };
            let reserved = reserved_records(state, duplicate, &volume).filter(|_| is_older && is_duplicate);
            let reserved = Vec::from_iter(reserved);
            let mut nodes = BTreeSet::from_iter(reserved.iter().map(|record| &record.node_id));
            let tasks = state.tasks.by(By::Service, &duplicate.id).filter(|other| {
                let is_due = is_older && should_run(other) && !has_ended(other) && !other.node_id.is_empty();
                // The node itself waits for a task that is removed.
                let stays = is_live(other) && other.desired_state < TaskState::Remove;
                (is_due || stays)
                    && (is_duplicate || is_same(&other.spec))
                    && local_volumes::writes(state, other, &volume)
            });
            nodes.extend(tasks.map(|other| &other.node_id));
            let is_taken = |record: &&VolumeRecord| record.name == volume && nodes.contains(&record.node_id);
            if !nodes.is_empty() {
                let records = pins::task_records(state, task);
                // At the first level, a common host port says that both belong on different nodes.
                let is_apart = state.level() < feature_level::DATABASES
                    && pins::share_host_port(&duplicate.ports, &task.ports);
                let would_start_empty =
                    is_older && records.is_empty() && !is_apart && is_new_replica(state, task, &nodes);
                conflicts.push(Conflict {
                    is_pinned: would_start_empty || records.iter().any(is_taken),
                    service,
                    duplicate,
                    volume,
                    nodes,
                });
            }
        }
    }
    conflicts
}

/// Whether the task is a replica that has not run anywhere yet, and whose constraints allow one of `nodes`.
fn is_new_replica(state: &ClusterState, task: &Task, nodes: &BTreeSet<&NodeId>) -> bool {
    task.node_id.is_empty()
        && task.volume_node.is_empty()
        && task.job_iteration.is_none()
        && nodes.iter().any(|node_id| lookup::allows(state, task, node_id))
}

/// Returns [`Service::originals`] for a new service.
pub fn originals(state: &ClusterState, service: &Service) -> Vec<ServiceId> {
    let ours = &service.spec.task;
    let mut ids = BTreeSet::new();
    for mount in ours.container.mounts.iter().filter(|mount| !mount.read_only) {
        let originals = state.services.by(By::Writes, &mount.source).filter(|other| {
            !may_share(service, other, mount)
                && is_same_program(ours, &other.spec.task, mount)
                && has_same_configs(state, ours, &other.spec.task)
        });
        ids.extend(originals.map(|other| other.id.clone()));
    }
    Vec::from_iter(ids)
}

/// Whether the user has accepted that other tasks write to the service's volumes.
pub fn is_shared(spec: &ServiceSpec) -> bool {
    labels::flag(&spec.labels, SHARED_LABEL) == Some(true)
}

/// The name of the local volume or labelled directory that the mount refers to.
fn volume_of(state: &ClusterState, task: &Task, mount: &Mount) -> Option<String> {
    if mount.is_local_volume() {
        return Some(local_volumes::expanded(state, task, &mount.source));
    }
    let mut dirs = local_volumes::labelled_dirs(state, task);
    dirs.find(|dir| is_within(&mount.source, dir)).map(str::to_string)
}

/// The volumes of this name that the service is pinned to, if it has replicas that may run again.
fn reserved_records<'a>(
    state: &'a ClusterState,
    service: &'a Service,
    name: &str,
) -> impl Iterator<Item = &'a VolumeRecord> + use<'a> {
    let has_replicas = mode_of(&service.spec) == "replicated"
        && replicas_of(&service.spec) > 0
        && !has_finished(state, service);
    let is_user = |user: &String| lookup::parse_user(user).is_some_and(|(name, _)| name == service.spec.name);
    local_volumes::named(state, name).filter(move |record| {
        has_replicas && record.state() != VolumeState::External && record.users.iter().any(is_user)
    })
}

/// Whether all tasks of the service have ended, and its restart policy has replaced none of them.
fn has_finished(state: &ClusterState, service: &Service) -> bool {
    let tasks = || state.tasks.by(By::Service, &service.id);
    // Without a current task, the service was just created, scaled up or updated, and is about to get one.
    let is_current = |task: &Task| {
        let node = state.nodes.get(&task.node_id).map(|node| &**node);
        task.desired_state < TaskState::Remove && is_up_to_date(service, task, node)
    };
    tasks().all(|task| has_ended(task) && !should_run(task)) && tasks().any(|task| is_current(task))
}

/// Whether `theirs` runs the same program as `ours` on this mount of `ours`.
fn is_same_program(ours: &TaskSpec, theirs: &TaskSpec, mount: &Mount) -> bool {
    let (ours, theirs) = (&ours.container, &theirs.container);
    let is_same_mount = |theirs: &Mount| {
        !theirs.read_only
            && theirs.source == mount.source
            && theirs.target.trim_end_matches('/') == mount.target.trim_end_matches('/')
            && theirs.volume.subpath == mount.volume.subpath
    };
    repository(&ours.image) == repository(&theirs.image)
        && (&ours.command, &ours.args) == (&theirs.command, &theirs.args)
        && BTreeSet::from_iter(&ours.env) == BTreeSet::from_iter(&theirs.env)
        && theirs.mounts.iter().any(is_same_mount)
}

/// Compares configs by content, because another stack has them under other names. Two revisions of one config
/// count as the same: a service that has left its stack file only misses the new revision.
fn has_same_configs(state: &ClusterState, ours: &TaskSpec, theirs: &TaskSpec) -> bool {
    let content = |config: &SecretOrConfigReference| state.configs.get(&config.id)?.content(config.revision);
    let includes = |all: &TaskSpec, some: &TaskSpec| {
        some.container.configs.iter().all(|one| {
            let mut others = all.container.configs.iter();
            others.any(|other| one.id == other.id || content(one) == content(other))
        })
    };
    includes(ours, theirs) && includes(theirs, ours)
}

/// Whether the user has asked for both services to write to the mount's volume.
fn may_share(one: &Service, other: &Service, mount: &Mount) -> bool {
    are_peers(one, other) || replicas_share(one, mount) && replicas_share(other, mount)
}

/// Whether the user wants both services, so that neither is the other under a new name.
pub fn are_peers(one: &Service, other: &Service) -> bool {
    one.id == other.id || is_shared(&one.spec) || is_shared(&other.spec) || were_created_together(one, other)
}

/// Whether the service's own replicas may write to the same files, which those of a database never do. That
/// stays true when it is scaled down, as in a gradual switch from blue to green.
fn replicas_share(service: &Service, mount: &Mount) -> bool {
    let spec = &service.spec;
    let placement = spec.task.placement.as_ref();
    (replicas_of(spec) > 1 || service.had_several_replicas)
        && !affinity::is_per_slot(&mount.source)
        && affinity::pinning_label(spec).is_none()
        && placement.is_none_or(|placement| placement.max_replicas != 1)
}

fn were_created_together(one: &Service, other: &Service) -> bool {
    let stack = one.spec.labels.get(STACK_LABEL);
    let is_same_stack = stack.is_some() && stack == other.spec.labels.get(STACK_LABEL);
    let is_same_deployment = one
        .meta
        .created_at
        .saturating_sub(other.meta.created_at)
        .saturating_abs()
        < DEPLOYMENT_PERIOD
        || one.first_deployment.is_some() && one.first_deployment == other.first_deployment;
    is_same_stack && is_same_deployment || one.import.is_some() && other.import.is_some()
}
