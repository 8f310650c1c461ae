//! The model's own reading of the rule in `docs/concepts/volumes.md`: which slots are pinned, and which tasks
//! may therefore wait. It reads specs, tasks and nodes, and calls none of the code that it checks.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::*;

use super::Model;
use crate::state::{ClusterState, node_name, should_run};

#[derive(Default)]
pub struct Rule {
    /// The slot that rule 1 pins, by the names of the service and the volume.
    owners: BTreeMap<(String, String), u64>,
    /// The slots that rule 1 has ever pinned, with the names of the service and the volume.
    past_owners: BTreeSet<(String, u64, String)>,
    /// The names that a spec has ever pinned, each with the lineages that pinned tasks have used.
    pinned_names: BTreeMap<String, BTreeSet<u64>>,
    /// The managers have gone back to an older state, so their pins may differ from these.
    pub was_restored: bool,
}

impl Rule {
    pub fn was_pinned(&self, name: &str) -> bool {
        self.pinned_names.contains_key(name)
    }

    fn is_owner(&self, service: &str, slot: u64, name: &str) -> bool {
        self.owners.get(&(service.to_string(), name.to_string())) == Some(&slot)
    }
}

pub fn volume_name(mount: &Mount, slot: u64) -> String {
    mount.source.replace("{{.Task.Slot}}", &slot.to_string())
}

/// `None` for jobs and global services.
pub fn replicas(spec: &ServiceSpec) -> Option<u64> {
    match &spec.mode {
        Some(ServiceMode::Replicated(mode)) => mode.replicas,
        _ => None,
    }
}

pub fn has_opted_out(spec: &ServiceSpec) -> bool {
    spec.labels
        .get("skep.volume.affinity")
        .is_some_and(|value| value == "false")
}

/// The model's services have no other labels than those that pin all replicas, or opt out.
fn has_pinning_label(spec: &ServiceSpec) -> bool {
    !spec.labels.is_empty() && !has_opted_out(spec)
}

pub fn is_waiting(task: &Task) -> bool {
    let is_done = task.job_iteration.is_some() && task.status.state() > TaskState::Running;
    should_run(task) && task.status.state() != TaskState::Running && !is_done
}

fn tasks_of<'a>(state: &'a ClusterState, service: &'a Service) -> impl Iterator<Item = &'a Task> {
    let tasks = state.tasks.values().map(|task| &**task);
    tasks.filter(|task| task.service_id == service.id && should_run(task))
}

/// The nodes on which Swarm could run the task.
fn eligible_nodes<'a>(state: &'a ClusterState, task: &Task) -> Vec<&'a Node> {
    let has_free_port = |node: &Node| {
        let mut others = state
            .tasks
            .values()
            .filter(|other| other.node_id == node.id && other.id != task.id);
        task.ports.is_empty() || others.all(|other| other.ports.is_empty() || !should_run(other))
    };
    let is_eligible = |node: &&Node| {
        let constraint = format!("node.hostname=={}", node_name(node));
        node.state() == NodeState::Ready
            && node.spec.availability() == Availability::Active
            && (!task.preassigned || task.node_id == node.id)
            && task.spec.constraints().iter().all(|text| *text == constraint)
            && has_free_port(node)
    };
    state
        .nodes
        .values()
        .map(|node| &**node)
        .filter(is_eligible)
        .collect()
}

impl Model {
    /// Applies rule 1 and the labels to the current specs and slots.
    pub fn update_pins(&mut self) {
        let state = self.world.state.clone();
        for service in state.services.values() {
            let (spec, service_name) = (&service.spec, &service.spec.name);
            let slots = BTreeSet::from_iter(tasks_of(&state, service).map(|task| task.slot));
            let is_single = replicas(spec).is_some_and(|count| count <= 1) && slots.len() == 1;
            if replicas(spec).is_some_and(|count| count > 1) {
                self.release_unmounted_names(&state, service);
            }
            for task in tasks_of(&state, service).filter(|_| !has_opted_out(spec)) {
                for mount in task
                    .spec
                    .container
                    .mounts
                    .iter()
                    .chain(&spec.task.container.mounts)
                {
                    let name = volume_name(mount, task.slot);
                    let is_owner = is_single || replicas(spec).is_some() && name != mount.source;
                    if is_owner {
                        self.set_owner(service_name, task.slot, &name);
                    }
                    if is_owner || has_pinning_label(spec) {
                        self.rule.pinned_names.entry(name).or_default();
                    }
                }
            }
            if !has_pinning_label(spec) && replicas(spec).is_some() {
                let kept = self.oracle.users_where(|user, name, _| {
                    let (other, slot) = user.split_once('.').unwrap();
                    other != service_name || self.rule.is_owner(other, slot.parse().unwrap(), name)
                });
                self.oracle.keep_users(kept);
            }
        }
        for (user, name, data) in self.running_pinned() {
            if self.oracle.lineage(&user, &name).is_none() {
                self.oracle.expect(&user, &name, Some(data.lineage));
            }
            self.rule
                .pinned_names
                .entry(name)
                .or_default()
                .insert(data.lineage);
        }
    }

    /// Unpins the volumes that the service has not mounted yet. Call this once it has several replicas.
    fn release_unmounted_names(&mut self, state: &ClusterState, service: &Service) {
        let is_mounted = |name: &str| {
            tasks_of(state, service).any(|task| {
                let mut mounts = task.spec.container.mounts.iter();
                mounts.any(|mount| volume_name(mount, task.slot) == name)
            })
        };
        self.rule.owners.retain(|(owner, name), slot| {
            let has_data = self.oracle.lineage(&format!("{owner}.{slot}"), name).is_some();
            *owner != service.spec.name || has_data || is_mounted(name)
        });
    }

    /// Unpins the volumes whose data was lost before the service was created with several replicas. The
    /// managers may have forgotten those.
    pub fn release_lost_names(&mut self, service: &str) {
        let with_data = self.oracle.users_with_data();
        self.rule.owners.retain(|(owner, name), slot| {
            owner != service || with_data.contains_key(&(format!("{owner}.{slot}"), name.clone()))
        });
    }

    /// The pin belongs to the service: whichever slot remains must have the data of the earlier owner.
    fn set_owner(&mut self, service: &str, slot: u64, name: &str) {
        let (service, name) = (service.to_string(), name.to_string());
        let earlier = self.rule.owners.insert((service.clone(), name.clone()), slot);
        if let Some(earlier) = earlier.filter(|earlier| *earlier != slot) {
            let lineage = self.oracle.lineage(&format!("{service}.{earlier}"), &name);
            self.oracle.expect(&format!("{service}.{slot}"), &name, lineage);
        }
        self.rule.past_owners.insert((service, slot, name));
    }

    /// Whether the oracle must check which data the slot has under this name.
    pub fn is_pinned(&self, service: &str, slot: u64, name: &str) -> bool {
        let Some(service) = self.world.state.service_named(service) else {
            return false;
        };
        let spec = &service.spec;
        let is_pinned = match replicas(spec) {
            Some(_) => has_pinning_label(spec) || self.rule.is_owner(&spec.name, slot, name),
            None => false,
        };
        is_pinned && !has_opted_out(spec)
    }

    /// The slot, the volume's name and its data, for each pinned mount of a running task.
    pub fn running_pinned(&self) -> Vec<(String, String, super::oracle::Data)> {
        let mut all = Vec::new();
        for host in &self.hosts {
            for (id, names) in &host.running {
                let task = self.world.state.tasks.get(id.as_str());
                // A restored state may be older than the task's assignment to this node.
                let Some(task) =
                    task.filter(|task| should_run(task) && task.node_id == host.node_id.as_str())
                else {
                    continue;
                };
                let service = &task.service.name;
                for name in names
                    .iter()
                    .filter(|name| self.is_pinned(service, task.slot, name))
                {
                    all.extend(
                        host.data(name)
                            .map(|data| (format!("{service}.{}", task.slot), name.clone(), data)),
                    );
                }
            }
        }
        all
    }

    /// Returns the lineage that a new service or job must share, if exactly one was ever pinned under `name`.
    pub fn shared_lineage(&self, name: &str) -> Option<u64> {
        let lineages = self.rule.pinned_names.get(name)?;
        let lineage = *lineages
            .first()
            .filter(|_| lineages.len() == 1 && !self.rule.was_restored)?;
        let owners = self.rule.owners.iter().filter(|((_, other), _)| other == name);
        let mut owned =
            owners.map(|((service, _), slot)| self.oracle.lineage(&format!("{service}.{slot}"), name));
        let is_owned = owned.clone().next().is_some() && owned.all(|owned| owned == Some(lineage));
        is_owned.then_some(lineage)
    }

    /// Notes that a new service's slot must run with the lineage, unless the service has had data of its own.
    pub fn expect_sharing(&mut self, service: &str, slot: u64, name: &str, lineage: u64) {
        let has_own = self
            .rule
            .owners
            .contains_key(&(service.to_string(), name.to_string()));
        if !has_own {
            self.set_owner(service, slot, name);
            self.oracle
                .expect(&format!("{service}.{slot}"), name, Some(lineage));
        }
    }

    /// Checks a settled swarm: pinned tasks have their data, only pinned tasks wait, and they block no update.
    /// A service that has a duplicate may wait in any case.
    pub fn check_rule(&mut self) {
        for (user, name, data) in self.running_pinned() {
            self.oracle.check_running(&user, &name, data);
        }
        let state = self.world.state.clone();
        let has_duplicate = |service: &Service| {
            let mut others = state.services.values().filter(|other| other.id != service.id);
            others.any(|other| other.spec.task.container.args == service.spec.task.container.args)
        };
        for service in state.services.values().filter(|service| !has_duplicate(service)) {
            let name = &service.spec.name;
            let waiting = Vec::from_iter(tasks_of(&state, service).filter(|task| is_waiting(task)));
            for task in &waiting {
                if self.may_wait(service, task) {
                    continue;
                }
                let text = format!(
                    "{name}.{} waits, and is not pinned: {}",
                    task.slot, task.status.err
                );
                self.oracle.violations.push(text);
            }
            // Swarm also stops an update at a task that fits nowhere. The same holds for a task whose own
            // spec keeps it from its data.
            let waits_for_node = |task: &&Task| {
                task.node_id.is_empty()
                    && task.spec.constraints().is_empty()
                    && task.ports.is_empty()
                    && !task.status.err.contains(", but ")
                    && !eligible_nodes(&state, task).is_empty()
            };
            let is_updating = service
                .update_status
                .as_ref()
                .is_some_and(|status| status.state == UpdateState::Updating);
            let is_outdated = |task: &Task| task.spec.force_update != service.spec.task.force_update;
            if is_updating && waiting.iter().all(waits_for_node) && tasks_of(&state, service).any(is_outdated)
            {
                self.oracle
                    .violations
                    .push(format!("the update of {name} is blocked: {waiting:?}"));
            }
        }
    }

    fn may_wait(&self, service: &Service, task: &Task) -> bool {
        let (state, spec) = (&self.world.state, &service.spec);
        let mounts = task.spec.container.mounts.iter();
        let names = Vec::from_iter(mounts.map(|mount| volume_name(mount, task.slot)));
        let is_pinned = |name: &String| {
            let was_owner = self
                .rule
                .past_owners
                .contains(&(spec.name.clone(), task.slot, name.clone()));
            let is_first = task.job_iteration.is_some() || task.slot == 1;
            has_pinning_label(spec) || was_owner || is_first && self.rule.was_pinned(name)
        };
        // No task may write to a pinned volume whose data a user has to choose.
        let is_reserved = |node: &&Node| {
            state.volumes.values().any(|record| {
                let is_doubtful = record.state().is_unavailable() || record.is_unverified;
                record.node_id == node.id
                    && names.contains(&record.name)
                    && self.rule.was_pinned(&record.name)
                    && is_doubtful
            })
        };
        !has_opted_out(spec) && names.iter().any(is_pinned)
            || eligible_nodes(state, task).iter().all(is_reserved)
    }
}
