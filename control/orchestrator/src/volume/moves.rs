//! Decides which volumes and services move together, why a volume cannot be moved, and whether a node can
//! take it. The API checks this before it stores a move. The planner (`plan/volume_moves.rs`) checks again
//! until the move is decided, because services may change meanwhile. Also builds the assignments of the
//! source and target nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_model::*;

use crate::constraint;
use crate::placement_labels::{self, AFFINITY_LABEL, IGNORE_CONSTRAINTS_LABEL};
use crate::scheduler::filter::{Filter, TaskFilters};
use crate::scheduler::{explain, node_info};
use crate::state::*;
use crate::task_failures::FailureTracker;
use crate::volume_data::records::lookup::{self, Affinity, LocalMount};
use crate::volume_data::records::{pins, service_groups};
use crate::volume_data::{bind_mounts, local_volumes};

/// A task whose data is on the node that [`VolumeUsers`] describes.
#[derive(Clone)]
struct VolumeUser {
    task: Arc<Task>,
    volumes: BTreeSet<String>,
    /// The `volumes` that move only together with the task (see [`unlinked_volumes`]).
    linked: BTreeSet<String>,
}

/// The tasks whose data is on one node: the node's live and preassigned tasks, and each slot's newest task if
/// that task is not live but has its data there.
pub struct VolumeUsers<'a> {
    state: &'a ClusterState,
    node_id: &'a NodeId,
    users: Vec<VolumeUser>,
}

/// A group of volumes on one node that can only move together. Volumes are grouped if one task mounts several
/// of them, or if their services have the same label `skep.volume.group`.
pub struct MoveGroup<'a> {
    state: &'a ClusterState,
    node_id: &'a NodeId,
    pub volumes: BTreeSet<String>,
    tasks: Vec<Arc<Task>>,
    /// The other tasks that read one of the volumes. A move restarts them, but they need not follow the data.
    readers: Vec<Arc<Task>>,
    /// The tasks that mount one of the group's directories without listing it in the label
    /// `skep.volume.bind-mounts`.
    undeclared_users: Vec<Arc<Task>>,
}

impl<'a> VolumeUsers<'a> {
    pub fn on_node(state: &'a ClusterState, node_id: &'a NodeId) -> VolumeUsers<'a> {
        let mut newest: BTreeMap<(&ServiceId, u64), &Arc<Task>> = BTreeMap::new();
        let mut tasks = Vec::new();
        for task in state
            .tasks
            .values()
            .filter(|t| !t.spec.container.mounts.is_empty())
        {
            let waits_here = task.preassigned && occupies_slot(task) && !has_ended(task);
            if task.node_id == node_id && (is_live(task) || waits_here) {
                tasks.push(task.clone());
            }
            if !task.preassigned && task.desired_state < TaskState::Remove {
                let current = newest.entry((&task.service_id, task.slot)).or_insert(task);
                if (task.meta.created_at, &task.id) > (current.meta.created_at, &current.id) {
                    *current = task;
                }
            }
        }
        let has_idle_data_here =
            |task: &&Arc<Task>| !is_live(task) && local_volumes::node_with_data(task) == node_id;
        tasks.extend(newest.values().copied().filter(has_idle_data_here).cloned());
        let has_node = |task: &&&Arc<Task>| is_live(task) || !local_volumes::node_with_data(task).is_empty();
        let active: BTreeSet<&ServiceId> = newest
            .values()
            .filter(has_node)
            .map(|task| &task.service_id)
            .collect();
        let idle = state.services.values().filter(|s| !active.contains(&s.id));
        tasks.extend(idle.filter_map(|service| placeholder_task(state, service, node_id)));
        let user = |task: Arc<Task>| {
            let volumes = volumes_on(state, &task, node_id);
            let linked = &volumes - &unlinked_volumes(state, &task);
            VolumeUser {
                task,
                volumes,
                linked,
            }
        };
        let users = tasks.into_iter().map(user).collect();
        VolumeUsers {
            state,
            node_id,
            users,
        }
    }

    pub fn tasks(&self) -> Vec<&'a Task> {
        let tasks = self
            .users
            .iter()
            .filter_map(|user| self.state.tasks.get(&user.task.id));
        tasks.map(|task| &**task).collect()
    }

    /// The volumes that tasks use on the node, including the directories in the label
    /// `skep.volume.bind-mounts`. A reader that does not follow a volume's data is not counted.
    pub fn volumes(&self) -> BTreeSet<&str> {
        let real = self.users.iter().filter(|user| !user.task.id.is_empty());
        real.flat_map(|user| &user.linked).map(String::as_str).collect()
    }

    /// The directories that services list in the label `skep.volume.bind-mounts` and use on the node.
    /// Includes the directories of services without tasks, because their data could be on this node.
    pub fn dirs(&self) -> BTreeSet<&str> {
        let all = self
            .users
            .iter()
            .flat_map(|user| &user.volumes)
            .map(String::as_str);
        all.filter(|volume| bind_mounts::is_dir(volume)).collect()
    }

    /// The names of the services that use this volume on the node.
    pub fn services_of(&self, volume: &str) -> BTreeSet<&str> {
        let users = self.users.iter().filter(|user| user.volumes.contains(volume));
        users.map(|user| user.task.service.name.as_str()).collect()
    }

    /// Finds all volumes and tasks that must move together with the volumes in `seeds`.
    pub fn group(&self, seeds: &[String]) -> MoveGroup<'a> {
        let mut volumes: BTreeSet<String> = seeds.iter().cloned().collect();
        let mut tasks = Vec::new();
        let mut rest = self.users.iter().collect::<Vec<_>>();
        let group_of = |task: &Task| service_groups::of_task(self.state, task);
        let mut labels = BTreeSet::new();
        while let Some(at) = rest.iter().position(|user| {
            !user.linked.is_disjoint(&volumes)
                || group_of(&user.task).is_some_and(|group| labels.contains(group))
        }) {
            let user = rest.remove(at);
            labels.extend(group_of(&user.task));
            volumes.extend(user.linked.iter().cloned());
            tasks.push(user.task.clone());
        }
        // Whether the task uses data in `dir` although its label `skep.volume.bind-mounts` does not list
        // `dir`. The task may mount a path inside `dir`, or its label may list a parent of `dir`.
        let touches = |user: &&VolumeUser, dir: &String| {
            let mut inside = bind_mounts::bind_sources(&user.task.spec);
            let is_inside = inside.any(|source| bind_mounts::is_within(source, dir));
            let is_around = user
                .volumes
                .iter()
                .any(|volume_dir| bind_mounts::is_within(dir, volume_dir));
            (is_inside || is_around) && !user.volumes.contains(dir)
        };
        let dirs = || volumes.iter().filter(|volume| bind_mounts::is_dir(volume));
        let undeclared_users = self
            .users
            .iter()
            .filter(|user| dirs().any(|dir| touches(user, dir)));
        let readers = rest.iter().filter(|user| !user.volumes.is_disjoint(&volumes));
        MoveGroup {
            state: self.state,
            node_id: self.node_id,
            readers: readers.map(|user| user.task.clone()).collect(),
            undeclared_users: undeclared_users.map(|user| user.task.clone()).collect(),
            volumes,
            tasks,
        }
    }
}

/// Returns the names of the task's volumes, without those that are tied to another node than `node_id`. A
/// waiting task may have volumes on several nodes, and a move must be able to bring them together.
fn volumes_on(state: &ClusterState, task: &Task, node_id: &NodeId) -> BTreeSet<String> {
    let mut names = local_volumes::task_volumes(state, task);
    if !is_live(task) {
        for record in pins::task_records(state, task) {
            if record.node_id != node_id && lookup::is_pinned(state, record) {
                names.remove(&record.name);
            }
        }
    }
    names
}

/// Returns the volumes of other services that the task reads, but never follows to another node. That is the
/// case for a global task, for a further replica, and under `skep.volume.affinity=false`.
fn unlinked_volumes(state: &ClusterState, task: &Task) -> BTreeSet<String> {
    if !task.spec.container.mounts.iter().any(|mount| mount.read_only) {
        return BTreeSet::new();
    }
    let never_follows = |mount: &LocalMount| match mount.affinity {
        Affinity::Off | Affinity::Host => true,
        Affinity::Shared => !mount.is_exclusive && task.job_iteration.is_none() && task.slot != 1,
        Affinity::Owner | Affinity::Label => false,
    };
    let mounts = lookup::mounts(state, task).into_iter();
    mounts
        .filter(|mount| never_follows(mount) && pins::reads_foreign_data(state, task, mount))
        .map(|mount| mount.name)
        .collect()
}

/// Whether the task is one of several replicas that only read the volumes of other services. Such a task may
/// run without those volumes.
fn is_replicated_reader(state: &ClusterState, task: &Task) -> bool {
    let mounts = lookup::mounts(state, task);
    let is_optional =
        |mount: &LocalMount| !mount.is_exclusive && pins::reads_foreign_data(state, task, mount);
    task.job_iteration.is_none() && !mounts.is_empty() && mounts.iter().all(is_optional)
}

/// Returns a placeholder task, without an id, for a service that is scaled to 0 or has never run. The
/// service's volumes must move together even though no real task mounts them. Returns `None` if the service
/// is global, is not tied to its data, or has its data on another node.
fn placeholder_task(state: &ClusterState, service: &Service, node_id: &NodeId) -> Option<Arc<Task>> {
    if mode_of(&service.spec).starts_with("global") || !placement_labels::stays_with_data(service) {
        return None;
    }
    let task = lookup::placeholder(service, 1);
    let mut records = pins::task_records(state, &task).into_iter();
    let is_elsewhere = records.any(|record| record.node_id != node_id && lookup::is_pinned(state, record));
    (!is_elsewhere).then(|| Arc::new(task))
}

impl MoveGroup<'_> {
    /// The group's tasks. A task without an id is a placeholder for a service that has no task.
    pub fn tasks(&self) -> &[Arc<Task>] {
        &self.tasks
    }

    /// The names of the services that move with the volumes.
    pub fn services(&self) -> BTreeSet<&str> {
        self.tasks.iter().map(|task| task.service.name.as_str()).collect()
    }

    /// The names of the services that have to stop for the move.
    pub fn running_services(&self) -> BTreeSet<&str> {
        let running = self
            .tasks
            .iter()
            .chain(&self.readers)
            .filter(|t| is_live(t) && t.job_iteration.is_none());
        running.map(|task| task.service.name.as_str()).collect()
    }

    /// Returns the reason why these volumes cannot move to any node, or `None` if they can move.
    pub fn failed_precondition(&self) -> Option<String> {
        if let Some(task) = self.undeclared_users.first() {
            let name = &task.service.name;
            let label = bind_mounts::LABEL;
            return Some(format!(
                "service {name} mounts the same files, but its label {label} does not name the same directory"
            ));
        }
        if let Some(reason) = self
            .volumes
            .iter()
            .find_map(|volume| self.moved_away_reason(volume))
        {
            return Some(reason);
        }
        // A directory that has a volume record may move even if no service lists it in
        // `skep.volume.bind-mounts`. A service listed it during an earlier move, and may have been removed
        // since.
        let is_unlisted = |volume: &&String| {
            bind_mounts::is_dir(volume) && local_volumes::record(self.state, self.node_id, volume).is_none()
        };
        if self.tasks.is_empty()
            && let Some(dir) = self.volumes.iter().find(is_unlisted)
        {
            return Some(format!(
                "no service on the node names {dir} in the label {}",
                bind_mounts::LABEL
            ));
        }
        let of_task = self.tasks.iter().find_map(|task| {
            let name = &task.service.name;
            let service = self.state.services.get(&task.service_id)?;
            if task.preassigned {
                Some(format!(
                    "service {name} is global, so its task cannot leave the node"
                ))
            } else if service
                .spec
                .labels
                .get(AFFINITY_LABEL)
                .is_some_and(|value| value == "false")
            {
                Some(format!(
                    "service {name} has the label {AFFINITY_LABEL}=false, so it does not follow its data"
                ))
            } else if local_volumes::local_mounts(task).any(local_volumes::has_variable_name) {
                Some(format!("service {name} names a volume after its node or task"))
            } else {
                None
            }
        });
        of_task.or_else(|| self.unpinned_reason())
    }

    /// Returns a reason if tasks write to the volumes, but none of them would follow the data.
    fn unpinned_reason(&self) -> Option<String> {
        let state = self.state;
        let follows = |task: &Task| {
            pins::is_pinned(state, task)
                || lookup::mounts(state, task)
                    .iter()
                    .any(|mount| mount.creates_pin())
        };
        let writes = |task: &&Arc<Task>| {
            !task.id.is_empty()
                && task.job_iteration.is_none()
                && !local_volumes::written_by(state, task).is_empty()
        };
        let name = &self.tasks.iter().find(writes)?.service.name;
        (!self.tasks.iter().any(|task| follows(task))).then(|| {
            format!("the replicas of service {name} do not stay with their data: give it the label {AFFINITY_LABEL}=true")
        })
    }

    fn moved_away_reason(&self, volume: &str) -> Option<String> {
        if local_volumes::record(self.state, self.node_id, volume).is_some() {
            return None;
        }
        let mut records = local_volumes::named(self.state, volume);
        if let Some(moved) = records.find(|record| record.previous_nodes.iter().any(|id| id == self.node_id))
        {
            return Some(format!("{volume} has moved to {}", moved.hostname));
        }
        // Refuse the move if no real task here uses the volume, and services last used it on another node.
        // The data here may be stale, and moving it could overwrite the valid data.
        let to = local_volumes::only_node(self.state, volume)?;
        let is_leftover = self.tasks.iter().all(|task| task.id.is_empty());
        is_leftover.then(|| {
            format!(
                "services last used {volume} on {}, so this may be old data",
                node_name(to)
            )
        })
    }

    /// Returns the reason why the node `to` cannot take the volumes and their tasks, or `None` if it can.
    /// `earlier` lists other groups that will move to the same node.
    ///
    /// A node that has not reported to a new leader yet is not refused. The planner waits for such a node.
    pub fn unschedulable_reason(&self, to: &Node, earlier: &[&MoveGroup]) -> Option<String> {
        let state = self.state;
        let name = node_name(to);
        if to.id == self.node_id {
            return Some(format!("the data is on {name} already"));
        }
        if let Some(task) = self.conflicting_task(to) {
            return Some(format!(
                "service {} uses data of the same name on {name}",
                task.service.name
            ));
        }
        let before: Vec<Task> = earlier.iter().flat_map(|group| group.successors(to)).collect();
        let mut capacity = node_info::NodeInfo::new(state, &to.id)?;
        before.iter().for_each(|task| reserve(&mut capacity, task));
        let has_not_reported = to.state() == NodeState::Unknown
            && to.message.is_empty()
            && to.spec.availability() == Availability::Active;
        let tracker = FailureTracker::default();
        let failures = tracker.by_version(0);
        for task in &self.successors(to) {
            let filters = TaskFilters::new(state, task, &failures);
            if let Some(directory) = filters.data.directory().filter(|one| one.node.id != to.id) {
                return Some(format!(
                    "service {} has a database in {} on {}, which would stay behind. List that directory in the label {}",
                    directory.service.spec.name,
                    directory.pin.directory,
                    node_name(directory.node),
                    bind_mounts::LABEL
                ));
            }
            let counts =
                |filter: &Filter| *filter != Filter::Data && (*filter != Filter::Ready || !has_not_reported);
            let failed_filter = filters.failed_filters(&capacity).find(counts);
            if let Some(filter) = failed_filter {
                let reason = explain::explain_filter(state, task, &capacity, filter).text;
                let hint = unpin_hint(task, to).filter(|_| filter == Filter::Constraint);
                let hint = hint.unwrap_or_default();
                return Some(format!(
                    "{name} cannot run service {}: {reason}{hint}",
                    task.service.name
                ));
            }
            reserve(&mut capacity, task);
        }
        None
    }

    /// Returns a task on the node `to` that has data of its own under the name of one of the volumes. A task
    /// has none if it waits for the volumes to arrive, or if it only reads another service's data.
    fn conflicting_task(&self, to: &Node) -> Option<Arc<Task>> {
        let state = self.state;
        let names = Vec::from_iter(self.volumes.iter().cloned());
        let on_target = VolumeUsers::on_node(state, &to.id).group(&names);
        let is_waiting = |task: &Task| {
            let records = pins::task_records(state, task);
            !is_live(task) && records.iter().any(|record| record.node_id == self.node_id)
        };
        let has_own_data = |task: &Arc<Task>| {
            let mut used = local_volumes::task_volumes(state, task);
            for mount in lookup::mounts(state, task) {
                if pins::reads_foreign_data(state, task, &mount) {
                    used.remove(&mount.name);
                }
            }
            !used.is_disjoint(&self.volumes)
        };
        let users = on_target.tasks.into_iter().filter(has_own_data);
        let mut users = users.chain(on_target.undeclared_users);
        users.find(|task| !task.id.is_empty() && !is_waiting(task))
    }

    /// The tasks that have to run on the target, one for each slot.
    fn successors(&self, to: &Node) -> Vec<Task> {
        let slots: BTreeMap<(&ServiceId, u64), &Arc<Task>> = self
            .tasks
            .iter()
            .filter(|task| !is_replicated_reader(self.state, task))
            .map(|task| ((&task.service_id, task.slot), task))
            .collect();
        let successor = |task: &Arc<Task>| {
            let service = self.state.services.get(&task.service_id)?;
            Some(Task {
                service_id: service.id.clone(),
                service: task.service.clone(),
                slot: task.slot,
                spec: service.spec.task.clone(),
                networks: self.state.task_networks(service),
                ports: service.ports.clone(),
                default_log_driver: self.state.default_log_driver(service),
                volume_node: to.id.clone(),
                ..Task::default()
            })
        };
        slots.into_values().filter_map(successor).collect()
    }
}

/// Subtracts from the node's capacity what the scheduler would give the task.
fn reserve(capacity: &mut node_info::NodeInfo, task: &Task) {
    let generic = capacity.generic.choose(node_info::reserved_generic(&task.spec));
    capacity.add(task, &generic);
}

/// Suggests the label `skep.volume.ignore-constraints` if the node is excluded only by constraints that pin
/// the task to one node.
fn unpin_hint(task: &Task, to: &Node) -> Option<String> {
    let constraints = constraint::parse_all(&task.spec.placement.as_ref()?.constraints)?;
    let is_pinned = constraints
        .iter()
        .all(|constraint| constraint.is_pin() || constraint.is_met(to));
    is_pinned.then(|| {
        format!(
            ". With the service label {IGNORE_CONSTRAINTS_LABEL}=true, this constraint gives way to a move"
        )
    })
}

/// Builds the node's move assignments. The source gets no assignment for a failed move, or for a failover
/// that is still in progress. The target gets none while a task there keeps it from installing the data.
pub fn assignments(state: &ClusterState, node_id: &NodeId) -> Vec<MoveAssignment> {
    let assignment = |volume_move: &VolumeMove| {
        let is_source = volume_move.from == node_id;
        let (status, peer_id) = if is_source {
            (&volume_move.source, &volume_move.to)
        } else {
            (&volume_move.target, &volume_move.from)
        };
        if !is_source && volume_move.to != node_id
            || status.is_done
            || volume_move.phase() == MovePhase::Waiting
        {
            return None;
        }
        if is_source && volume_move.recovery_point.is_some() && !volume_move.phase().is_decided() {
            return None;
        }
        // A failover has no phase in which tasks stop. The standby node begins when its readers have stopped.
        let mut on_target = local_volumes::live_users(state, &volume_move.to, &volume_move.volumes);
        if !is_source && volume_move.phase() == MovePhase::Sending && on_target.next().is_some() {
            return None;
        }
        let mut assignment = MoveAssignment {
            replication_id: volume_move
                .recovery_point
                .as_ref()
                .map(|recovery_point| recovery_point.replication_id.clone()),
            id: volume_move.id.clone(),
            phase: volume_move.phase,
            is_source,
            volumes: volume_move.volumes.clone(),
            created_at: volume_move.meta.created_at,
            peer: state
                .nodes
                .get(peer_id)
                .map(|node| peer(node))
                .unwrap_or_default(),
            target: volume_move.target.clone(),
            ..MoveAssignment::default()
        };
        if !is_source && volume_move.phase().is_in_progress() {
            add_prerequisites(state, volume_move, &mut assignment);
        }
        Some(assignment)
    };
    state
        .volume_moves
        .values()
        .filter_map(|volume_move| assignment(volume_move))
        .collect()
}

pub fn peer(node: &Node) -> MovePeer {
    let keys = [&node.key, &node.previous_key].into_iter();
    MovePeer {
        node_id: node.id.clone(),
        name: node_name(node).to_string(),
        address: node.address.clone(),
        keys: keys.filter(|key| !key.is_empty()).cloned().collect(),
    }
}

/// The local images that the target of a move fetches.
pub fn local_images(state: &ClusterState, volume_move: &VolumeMove) -> Vec<LocalImage> {
    let mut assignment = MoveAssignment::default();
    add_prerequisites(state, volume_move, &mut assignment);
    assignment
        .images
        .into_iter()
        .filter_map(|image| image.local)
        .collect()
}

/// Adds the images and bind-mount paths that the tasks need on the target.
fn add_prerequisites(state: &ClusterState, volume_move: &VolumeMove, assignment: &mut MoveAssignment) {
    let group = VolumeUsers::on_node(state, &volume_move.from).group(&volume_move.volumes);
    let mut images = BTreeSet::new();
    let mut paths = BTreeSet::new();
    for service in group
        .tasks
        .iter()
        .filter_map(|task| state.services.get(&task.service_id))
    {
        let container = &service.spec.task.container;
        images.insert(MoveImage {
            name: container.image.clone(),
            auth: container.registry_auth.clone(),
            local: container.local_image.as_deref().cloned(),
        });
        let binds = container.mounts.iter();
        let binds = binds.filter(|mount| mount.kind() == MountKind::Bind && !mount.bind.create_mountpoint);
        let moves = |source: &str| {
            volume_move
                .volumes
                .iter()
                .any(|dir| bind_mounts::is_within(source, dir))
        };
        let fixed = binds.filter(|mount| !mount.source.contains("{{") && !moves(&mount.source));
        paths.extend(fixed.map(|mount| mount.source.clone()));
        let inside = bind_mounts::bind_sources(&service.spec.task).filter(|source| moves(source));
        paths.extend(inside.map(str::to_string));
    }
    assignment.images = images.into_iter().collect();
    assignment.needed_paths = paths.into_iter().collect();
}
