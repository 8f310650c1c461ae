//! Compares Skep's state with a Docker swarm, for `skep migrate undo`. The result is a list of steps that make the Docker swarm match Skep, and notes on what cannot be migrated back. `agent/src/cli/migrate/back.rs` executes the steps through the Engine API.
//!
//! Objects are matched by name, because Docker chooses the ids of new objects. The steps can be interrupted anywhere: the next
//! comparison finds what is still to do.

mod named;
mod only_skep;
mod scope;
mod step;
mod wanted;

use std::collections::BTreeSet;

use skep_model::*;
use skep_orchestrator::state::{ClusterState, is_job, mode_of, node_name, replicas_of};

use self::named::{Named, Part, comparable, held, is_same_network, stopped};
pub use self::scope::{Scope, Services};
pub use self::step::{Difference, Step, network_body};
use self::wanted::{Wanted, docker_node};
use super::notes::Loss;
use super::old::OldSwarm;
use super::translate::{Start, TranslateError, translate};

/// Returns the steps that make `docker` match `skep` within `scope`.
///
/// # Errors
/// Skep rejects the settings or a node of the Docker swarm, so the two cannot be compared.
pub fn compare(skep: &ClusterState, docker: &OldSwarm, scope: &Scope) -> Result<Difference, TranslateError> {
    // Compare only the objects that can be migrated. The others are missing from Skep although nobody removed them.
    let start = Start {
        node_id: docker.read_from.clone(),
        ..Start::default()
    };
    let movable = Named::of(&translate(docker, &start)?.backup.state);
    let mut difference = Difference::default();
    let wanted = Wanted::new(skep, docker, &movable, scope, &mut difference.notes);
    let mut comparison = Comparison {
        docker,
        has: &movable,
        wanted: &wanted,
        scope,
        replaced: BTreeSet::new(),
        difference,
    };
    comparison.networks();
    comparison.payloads();
    comparison.services();
    comparison.swarm(skep);
    comparison.nodes(skep);
    let mut difference = comparison.difference;
    only_skep::name(skep, docker, &wanted.objects, scope, &mut difference.notes);
    difference.steps.sort_by_key(Step::rank);
    Ok(difference)
}

struct Comparison<'a> {
    docker: &'a OldSwarm,
    has: &'a Named,
    wanted: &'a Wanted,
    scope: &'a Scope,
    /// The networks, secrets and configs that are removed from Docker. No service may use them at that moment.
    replaced: BTreeSet<Part>,
    difference: Difference,
}

impl Comparison<'_> {
    /// Whether Docker has an object with this title, such as `secret key`. Objects that could not be migrated count too.
    fn exists(&self, title: &str) -> bool {
        self.docker.titles.values().any(|known| known == title)
    }

    fn is_removed(&self, service: &ServiceSpec) -> bool {
        self.scope.removes
            && self.scope.has_service(service)
            && !self.wanted.objects.services.contains_key(&service.name)
    }

    /// Returns a Docker service that uses `part` and that no step changes.
    fn lasting_user(&self, part: &Part) -> Option<&str> {
        let lasts = |spec: &&ServiceSpec| {
            !self.is_removed(spec) && !self.wanted.objects.services.contains_key(&spec.name)
        };
        let mut lasting = self.has.services.values().filter(lasts);
        let user = lasting.find(|spec| self.has.parts(spec).contains(part));
        user.map(|spec| spec.name.as_str())
    }

    fn remove(&mut self, part: Part) {
        if self.lasting_user(&part).is_none() {
            self.replaced.insert(part.clone());
            self.difference.steps.push(match part {
                Part::Network(name) => Step::RemoveNetwork(name),
                Part::Payload(kind, name) => Step::RemovePayload(kind, name),
            });
        }
    }

    /// Networks, secrets and configs cannot be changed, so Docker's object of the same name is removed first.
    fn create(&mut self, part: Part, step: Step) {
        let title = part.title();
        if let Some(user) = self.lasting_user(&part) {
            let text =
                format!("{title}: Docker keeps its own version, because the service {user} uses it there");
            self.difference.notes.leave_behind(Loss::Objects, text);
            return;
        }
        if self.exists(&title) {
            self.remove(part);
        }
        self.difference.steps.push(step);
    }

    fn networks(&mut self) {
        let (has, wanted) = (&self.has.networks, &self.wanted.objects.networks);
        for (name, network) in wanted {
            if !has.get(name).is_some_and(|own| is_same_network(network, own)) {
                let step = Step::CreateNetwork(network.spec.clone());
                self.create(Part::Network(name.clone()), step);
            }
        }
        for (name, network) in has {
            if self.scope.removes && self.scope.has_network(&network.spec) && !wanted.contains_key(name) {
                self.remove(Part::Network(name.clone()));
            }
        }
    }

    fn payloads(&mut self) {
        let (has, wanted) = (&self.has.payloads, &self.wanted.objects.payloads);
        for (key, spec) in wanted {
            let is_same = |own: &PayloadSpec| own.data == spec.data && own.templating == spec.templating;
            match has.get(key) {
                Some(own) if own == spec => {}
                Some(own) if is_same(own) => {
                    let step = Step::LabelPayload(key.0, spec.clone());
                    self.difference.steps.push(step);
                }
                _ => {
                    let step = Step::CreatePayload(key.0, spec.clone());
                    self.create(Part::Payload(key.0, key.1.clone()), step);
                }
            }
        }
        for (key, spec) in has {
            if self.scope.removes && self.scope.has_stack_of(&spec.labels) && !wanted.contains_key(key) {
                self.remove(Part::Payload(key.0, key.1.clone()));
            }
        }
    }

    fn services(&mut self) {
        let (has, wanted) = (self.has, self.wanted);
        for spec in has.services.values() {
            if self.is_removed(spec) {
                self.difference.steps.push(Step::RemoveService(spec.name.clone()));
            }
        }
        for (name, spec) in &wanted.objects.services {
            let own = has.services.get(name);
            let must_stop = own.is_some_and(|own| !has.parts(own).is_disjoint(&self.replaced))
                || (self.scope.after_restart && wanted.fragile.contains(name));
            let is_as = |spec: &ServiceSpec| {
                !must_stop && own.is_some_and(|own| comparable(own, spec) == comparable(spec, spec))
            };
            match wanted.resting.get(name) {
                _ if is_as(spec) => {}
                Some(_) if is_as(&held(spec)) => {}
                Some(reason) => {
                    self.difference.notes.differences.push(format!(
                        "service {name}: {reason}. It goes back with the constraint {}, so that Docker does not start it",
                        named::HOLD
                    ));
                    self.service(held(spec), own, must_stop);
                }
                None => self.service(spec.clone(), own, must_stop),
            }
        }
    }

    /// Adds the steps for one service. A service whose tasks change is stopped first, because a rolling update would let old tasks run on the new version's data.
    ///
    /// A service is recreated if its mode changes or if it uses the deprecated network list, because Docker cannot update those. Jobs are recreated too, because every update runs a job again.
    fn service(&mut self, spec: ServiceSpec, own: Option<&ServiceSpec>, must_stop: bool) {
        let exists = self.exists(&format!("service {}", spec.name));
        let mut originals = self.docker.services.iter();
        let has_old_list = originals.any(|old| old.spec.name == spec.name && !old.spec.networks.is_empty());
        let steps = &mut self.difference.steps;
        let Some(own) = own.filter(|own| mode_of(own) == mode_of(&spec) && !is_job(own) && !has_old_list)
        else {
            steps.extend(exists.then(|| Step::RemoveService(spec.name.clone())));
            steps.push(Step::CreateService(spec));
            return;
        };
        let (before, after) = (comparable(own, &spec), comparable(&spec, &spec));
        let is_scaled_to_zero = replicas_of(own) > 0 && replicas_of(&spec) == 0;
        let was_stopped =
            must_stop || is_scaled_to_zero || before.task != after.task || before.endpoint != after.endpoint;
        steps.extend(was_stopped.then(|| Step::StopService(stopped(own))));
        steps.push(Step::UpdateService { spec, was_stopped });
    }

    fn swarm(&mut self, skep: &ClusterState) {
        let Some(cluster) = skep.cluster.as_ref().filter(|_| self.scope.settings) else {
            return;
        };
        let (own, mut spec) = (
            self.docker.cluster.spec.with_defaults(),
            cluster.spec.with_defaults(),
        );
        spec.name.clone_from(&own.name);
        spec.labels.retain(|key, _| !only_skep::is_label(key));
        let skeps = own.labels.iter().filter(|(key, _)| only_skep::is_label(key));
        spec.labels
            .extend(skeps.map(|(key, value)| (key.clone(), value.clone())));
        spec.ca.force_rotate = own.ca.force_rotate;
        // Never turn autolock on. Docker would generate a new unlock key, which would be lost in a crash at that moment.
        spec.encryption.auto_lock_managers &= own.encryption.auto_lock_managers;
        if spec != own {
            self.difference.steps.push(Step::UpdateSwarm(spec));
        }
    }

    fn nodes(&mut self, skep: &ClusterState) {
        for node in self.scope.nodes.iter().filter_map(|id| skep.nodes.get(id)) {
            let name = node_name(node).to_string();
            let Some(own) = docker_node(self.docker, node) else {
                let text = format!("node {name}: the Docker swarm does not have it");
                self.difference.notes.leave_behind(Loss::Objects, text);
                continue;
            };
            let spec = NodeSpec {
                role: own.spec.role,
                ..node.spec.clone()
            };
            if spec != own.spec {
                let id = own.id.clone();
                self.difference.steps.push(Step::UpdateNode { id, name, spec });
            }
        }
    }
}
