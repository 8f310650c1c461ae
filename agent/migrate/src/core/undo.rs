//! Compares Skep's state with a Docker swarm, for `skep migrate undo`. The result is a list of steps that
//! make the Docker swarm match Skep, and notes on what cannot be migrated back. `engine/undo_writer.rs`
//! executes the steps through the Engine API.
//!
//! Objects are matched by name, because Docker chooses the ids of new objects. The steps can be interrupted
//! anywhere: the next comparison finds what is still to do.

mod desired;
mod normalized;
mod running_tasks;
mod scope;
mod skep_only_features;
mod step;

use std::collections::BTreeSet;

use skep_migrate_common::loss::Loss;
use skep_model::*;
use skep_orchestrator::network::encryption::ENCRYPTED_OPTION;
use skep_orchestrator::state::{ClusterState, is_job, mode_of, node_name, replicas_of};

use self::desired::{DesiredState, docker_node, keep_volume_names};
pub use self::normalized::is_held;
use self::normalized::{
    Dependency, NormalizedState, comparable, is_same_network, stopped, with_hold_constraint,
};
pub use self::scope::Scope;
pub use self::step::{Difference, Step, network_body};
use super::swarmkit::OldSwarm;
use super::translate::{TranslateError, migratable};

/// Returns the steps that make `docker` match `skep` within `scope`.
///
/// # Errors
/// Skep rejects the settings or a node of the Docker swarm, so the two cannot be compared.
pub fn compare(skep: &ClusterState, docker: &OldSwarm, scope: &Scope) -> Result<Difference, TranslateError> {
    // Compare only the Docker objects that can be migrated. The other objects never reached Skep, so their
    // absence does not mean that a user removed them.
    let migratable = NormalizedState::from_state(&migratable(docker)?);
    let mut difference = Difference::default();
    let skep = &running_tasks::without_failed_updates(skep, scope, &mut difference.notes);
    let desired = DesiredState::new(skep, docker, &migratable, scope, &mut difference.notes);
    let mut comparison = Comparison {
        docker,
        current: &migratable,
        desired: &desired,
        scope,
        replaced: BTreeSet::new(),
        difference,
    };
    comparison.compare_networks();
    comparison.compare_secrets_and_configs();
    comparison.compare_services();
    if scope.is_everything() {
        comparison.compare_swarm_settings(skep);
        comparison.compare_nodes(skep);
    }
    let mut difference = comparison.difference;
    skep_only_features::add_notes(skep, docker, &desired.objects, scope, &mut difference.notes);
    running_tasks::add_notes(skep, docker, &desired, scope, &mut difference.notes);
    difference.steps.sort_by_key(Step::rank);
    Ok(difference)
}

struct Comparison<'a> {
    docker: &'a OldSwarm,
    current: &'a NormalizedState,
    desired: &'a DesiredState,
    scope: &'a Scope,
    /// The networks, secrets and configs that the steps remove from Docker. No service may be using such an
    /// object when it is removed.
    replaced: BTreeSet<Dependency>,
    difference: Difference,
}

impl Comparison<'_> {
    /// Whether Docker has an object with this title, such as `secret key`. Objects that could not be migrated
    /// count too.
    fn exists(&self, title: &str) -> bool {
        self.docker.titles.values().any(|existing| existing == title)
    }

    fn is_removed(&self, service: &ServiceSpec) -> bool {
        self.scope.is_everything() && !self.desired.objects.services.contains_key(&service.name)
    }

    /// Returns a Docker service that uses `dependency` and is not changed by any step.
    fn unchanged_user(&self, dependency: &Dependency) -> Option<&str> {
        let is_unchanged = |spec: &&ServiceSpec| {
            !self.is_removed(spec) && !self.desired.objects.services.contains_key(&spec.name)
        };
        let mut unchanged = self.current.services.values().filter(is_unchanged);
        let user = unchanged.find(|spec| self.current.dependencies(spec).contains(dependency));
        user.map(|spec| spec.name.as_str())
    }

    fn remove(&mut self, dependency: Dependency) {
        if self.unchanged_user(&dependency).is_none() {
            self.replaced.insert(dependency.clone());
            self.difference.steps.push(match dependency {
                Dependency::Network(name) => Step::RemoveNetwork(name),
                Dependency::SecretOrConfig(kind, name) => Step::RemoveSecretOrConfig(kind, name),
            });
        }
    }

    /// Adds the steps that create a network, secret or config. These objects are immutable, so Docker's
    /// object of the same name is removed first.
    fn create(&mut self, dependency: Dependency, step: Step) {
        let title = dependency.title();
        if let Some(user) = self.unchanged_user(&dependency) {
            let text =
                format!("{title}: Docker keeps its own version, because the service {user} uses it there");
            match self.lacks_encryption(&step) {
                true => {
                    let text = format!("{text}. That version is not encrypted");
                    self.difference.notes.add_loss(Loss::Protection, text);
                }
                false => self.difference.notes.add_loss(Loss::Objects, text),
            }
            return;
        }
        if self.exists(&title) {
            self.remove(dependency);
        }
        self.difference.steps.push(step);
    }

    /// Whether `step` creates an encrypted network, and Docker's network of that name is not encrypted.
    fn lacks_encryption(&self, step: &Step) -> bool {
        let Step::CreateNetwork(spec) = step else {
            return false;
        };
        let is_encrypted = |spec: &NetworkSpec| spec.options.contains_key(ENCRYPTED_OPTION);
        let existing = self.current.networks.get(&spec.name);
        is_encrypted(spec) && !existing.is_some_and(|network| is_encrypted(&network.spec))
    }

    fn compare_networks(&mut self) {
        let current = &self.current.networks;
        let desired = &self.desired.objects.networks;
        for (name, network) in desired {
            if !current
                .get(name)
                .is_some_and(|existing| is_same_network(network, existing))
            {
                let step = Step::CreateNetwork(network.spec.clone());
                self.create(Dependency::Network(name.clone()), step);
            }
        }
        for name in current.keys() {
            if self.scope.is_everything() && !desired.contains_key(name) {
                self.remove(Dependency::Network(name.clone()));
            }
        }
    }

    fn compare_secrets_and_configs(&mut self) {
        let current = &self.current.secrets_and_configs;
        let desired = &self.desired.objects.secrets_and_configs;
        for (key, spec) in desired {
            let is_same = |existing: &SecretOrConfigSpec| {
                existing.data == spec.data && existing.templating == spec.templating
            };
            match current.get(key) {
                Some(existing) if existing == spec => {}
                Some(existing) if is_same(existing) => {
                    let step = Step::LabelSecretOrConfig(key.0, spec.clone());
                    self.difference.steps.push(step);
                }
                _ => {
                    let step = Step::CreateSecretOrConfig(key.0, spec.clone());
                    self.create(Dependency::SecretOrConfig(key.0, key.1.clone()), step);
                }
            }
        }
        for key in current.keys() {
            if self.scope.is_everything() && !desired.contains_key(key) {
                self.remove(Dependency::SecretOrConfig(key.0, key.1.clone()));
            }
        }
    }

    fn compare_services(&mut self) {
        let current = self.current;
        let desired = self.desired;
        for spec in current.services.values() {
            if self.is_removed(spec) {
                self.difference.steps.push(Step::RemoveService(spec.name.clone()));
            }
        }
        for (name, spec) in &desired.objects.services {
            let existing = current.services.get(name);
            let must_stop = existing
                .is_some_and(|existing| !current.dependencies(existing).is_disjoint(&self.replaced))
                || (self.scope.is_after_restart() && desired.non_restarting.contains(name));
            let matches_spec = |spec: &ServiceSpec| {
                !must_stop
                    && existing.is_some_and(|existing| comparable(existing, spec) == comparable(spec, spec))
            };
            match desired.dormant.get(name) {
                _ if matches_spec(spec) => {}
                Some(_) if matches_spec(&with_hold_constraint(spec)) => {}
                Some(reason) => {
                    self.difference.notes.differences.push(format!(
                        "service {name}: {reason}. It goes back with the constraint {}, so that Docker does not start it",
                        normalized::HOLD_CONSTRAINT
                    ));
                    self.reconcile_service(with_hold_constraint(spec), existing, must_stop);
                }
                None => self.reconcile_service(spec.clone(), existing, must_stop),
            }
        }
    }

    /// Adds the steps that make one Docker service match `spec`. If the spec of its tasks changes, the
    /// service is stopped before the update. Otherwise Docker's outdated tasks would keep running during the
    /// rolling update, on data that the service's newer version has written under Skep.
    ///
    /// A service is recreated if its mode changes or if it uses the deprecated network list, because Docker
    /// cannot update those. Jobs are recreated too, because every update runs a job again.
    fn reconcile_service(&mut self, mut spec: ServiceSpec, existing: Option<&ServiceSpec>, must_stop: bool) {
        let exists = self.exists(&format!("service {}", spec.name));
        let mut originals = self.docker.services.iter();
        let has_old_list = originals.any(|old| old.spec.name == spec.name && !old.spec.networks.is_empty());
        let steps = &mut self.difference.steps;
        let Some(existing) = existing
            .filter(|existing| mode_of(existing) == mode_of(&spec) && !is_job(existing) && !has_old_list)
        else {
            steps.extend(exists.then(|| Step::RemoveService(spec.name.clone())));
            if let Some(id) = self.desired.service_ids.get(&spec.name) {
                keep_volume_names(&mut spec, id, &mut self.difference.notes);
            }
            steps.push(Step::CreateService(spec));
            return;
        };
        let before = comparable(existing, &spec);
        let after = comparable(&spec, &spec);
        let is_scaled_to_zero = replicas_of(existing) > 0 && replicas_of(&spec) == 0;
        let was_stopped =
            must_stop || is_scaled_to_zero || before.task != after.task || before.endpoint != after.endpoint;
        steps.extend(was_stopped.then(|| Step::StopService(stopped(existing))));
        steps.push(Step::UpdateService { spec, was_stopped });
    }

    fn compare_swarm_settings(&mut self, skep: &ClusterState) {
        let Some(cluster) = &skep.cluster else {
            return;
        };
        let current = self.docker.cluster.spec.with_defaults();
        let mut spec = cluster.spec.with_defaults();
        spec.name.clone_from(&current.name);
        spec.labels
            .retain(|key, _| !skep_only_features::is_skep_label(key));
        let skep_labels = current
            .labels
            .iter()
            .filter(|(key, _)| skep_only_features::is_skep_label(key));
        spec.labels
            .extend(skep_labels.map(|(key, value)| (key.clone(), value.clone())));
        spec.ca.force_rotate = current.ca.force_rotate;
        // Never turn autolock on. Docker would generate a new unlock key, and a crash at that moment would
        // lose the key.
        spec.encryption.auto_lock_managers &= current.encryption.auto_lock_managers;
        if spec != current {
            self.difference.steps.push(Step::UpdateSwarm(spec));
        }
    }

    fn compare_nodes(&mut self, skep: &ClusterState) {
        for node in skep.nodes.values() {
            let name = node_name(node).to_string();
            let Some(current) = docker_node(self.docker, node) else {
                let text = format!("node {name}: the Docker swarm does not have it");
                self.difference.notes.add_loss(Loss::Objects, text);
                continue;
            };
            let spec = running_tasks::node_spec(skep, node, current);
            if spec != current.spec {
                let id = current.id.clone();
                self.difference.steps.push(Step::UpdateNode { id, name, spec });
            }
        }
    }
}
