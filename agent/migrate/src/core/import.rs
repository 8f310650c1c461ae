//! Builds the commands that import translated services into a running Skep swarm, with the networks, secrets
//! and configs that they need. All objects keep their ids. The commands are first applied to a copy of Skep's
//! state, so that a rejection is known before the services stop in Docker Swarm.

use std::collections::BTreeSet;

use skep_migrate_common::port_forwarding::redeploy_check::on_both_sides;
use skep_model::*;
use skep_orchestrator::state::{ClusterState, networks_of};

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImportError {
    #[error("{}", on_both_sides(.0))]
    OnBothSides(String),
    #[error("Skep's swarm refuses the {what}: {reason}")]
    Refused { what: String, reason: String },
}

/// What to import besides the services.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ImportScope {
    /// Import only the objects that the services need.
    Needed,
    /// Also import the networks, secrets and configs that no service needs.
    All,
}

#[derive(Default)]
pub struct Import {
    pub changes: Vec<Change>,
    /// The errors for unused objects that could not be imported.
    pub skipped: Vec<String>,
}

/// Returns the initial Skep state for the first migrated host: `state` without services, tasks, secrets and
/// configs. All networks are kept, so that no new network takes one of their subnets.
pub fn without_services(state: &ClusterState) -> ClusterState {
    let mut state = state.clone();
    state.services.clear();
    state.tasks.clear();
    state.secrets.clear();
    state.configs.clear();
    state
}

/// Copies the services `ids` and their tasks from `from` into `state`, replacing existing ones. Also copies
/// the networks, secrets and configs that they need. Addresses in the result may clash, so use it only for
/// [`import`] and for undoing a migration.
pub fn copy_services(state: &mut ClusterState, from: &ClusterState, ids: &BTreeSet<ServiceId>) {
    for service in ids.iter().filter_map(|id| from.services.get(id)) {
        state.services.insert(service.id.clone(), service.clone());
        state.tasks.retain(|_, task| task.service_id != service.id);
        let tasks = from
            .tasks
            .iter()
            .filter(|(_, task)| task.service_id == service.id);
        state
            .tasks
            .extend(tasks.map(|(id, task)| (id.clone(), task.clone())));
        for id in dependency_ids(&service.spec) {
            if let Some(network) = from.networks.get(id) {
                state.networks.insert(network.id.clone(), network.clone());
            }
            if let Some(secret) = from.secrets.get(id) {
                state.secrets.insert(secret.id.clone(), secret.clone());
            }
            if let Some(config) = from.configs.get(id) {
                state.configs.insert(config.id.clone(), config.clone());
            }
        }
    }
}

/// Returns the services among `ids` that `state` does not have.
pub fn missing_services(state: &ClusterState, ids: &BTreeSet<ServiceId>) -> BTreeSet<ServiceId> {
    let missing = ids.iter().filter(|id| !state.services.contains_key(*id));
    missing.cloned().collect()
}

/// Returns the ids of the networks, secrets and configs that the service uses.
pub fn dependency_ids(spec: &ServiceSpec) -> impl Iterator<Item = &str> {
    let networks = networks_of(spec).iter().map(|network| network.target.as_str());
    networks.chain(
        spec.task
            .container
            .references()
            .map(|(_, reference)| reference.id.as_str()),
    )
}

/// Returns the names of the services that exist in both swarms with different ids. A migration keeps ids, so
/// such a service was deployed to the wrong swarm.
pub fn name_collisions(old: &ClusterState, skep: &ClusterState) -> Vec<String> {
    let services = old.services.values().filter(|service| {
        let same_name = skep.service_named(&service.spec.name);
        same_name.is_some_and(|same_name| same_name.id != service.id)
    });
    services.map(|service| service.spec.name.clone()).collect()
}

/// Returns the commands that import the services `ids` from `from` into `skep`. A service that `skep` already
/// has is updated to the spec in `from`.
///
/// # Errors
/// Skep would reject one of the services, or an object that they need.
pub fn import(
    from: &ClusterState,
    skep: &ClusterState,
    ids: &BTreeSet<ServiceId>,
    scope: ImportScope,
) -> Result<Import, ImportError> {
    let services = || ids.iter().filter_map(|id| from.services.get(id));
    let needed: BTreeSet<&str> = services()
        .flat_map(|service| dependency_ids(&service.spec))
        .collect();
    let mut state = skep.clone();
    let mut import = Import::default();
    for (id, what, change) in missing_dependencies(from, skep) {
        if needed.contains(id) {
            import.add(&mut state, what, change)?;
        } else if scope == ImportScope::All
            && let Err(error) = import.add(&mut state, what, change)
        {
            import.skipped.push(error.to_string());
        }
    }
    // Import services with pinned tasks first. A pinned task must start on its old node. The scheduler runs
    // between the commands, so other tasks could otherwise use up that node's resources.
    let mut services: Vec<_> = services().collect();
    services.sort_by_key(|service| {
        service
            .import
            .as_ref()
            .is_none_or(|import| import.pins.is_empty())
    });
    for service in services {
        let change = match skep.service_named(&service.spec.name) {
            Some(existing) if existing.id != service.id => {
                return Err(ImportError::OnBothSides(service.spec.name.clone()));
            }
            Some(existing) if existing.spec == service.spec => continue,
            Some(existing) => Change::UpdateService(UpdateService {
                id: existing.id.clone(),
                version: existing.meta.version,
                spec: service.spec.clone(),
                rollback: false,
            }),
            None => {
                let tasks = from.tasks.values().filter(|task| task.service_id == service.id);
                Change::ImportService(Box::new(ImportService {
                    service: Service::clone(service),
                    tasks: tasks.map(|task| Task::clone(task)).collect(),
                }))
            }
        };
        import.add(&mut state, format!("service {}", service.spec.name), change)?;
    }
    Ok(import)
}

/// Returns the id, the title and the create command of each network, secret and config that `skep` lacks.
fn missing_dependencies<'a>(from: &'a ClusterState, skep: &ClusterState) -> Vec<(&'a str, String, Change)> {
    let mut missing = Vec::new();
    let networks = from.networks.iter();
    for (id, network) in networks.filter(|(id, _)| !skep.networks.contains_key(*id)) {
        let create = CreateNetwork {
            id: id.clone(),
            spec: network.spec.clone(),
        };
        let what = format!("network {}", network.spec.name);
        missing.push((id.as_str(), what, Change::CreateNetwork(create)));
    }
    for kind in [SecretOrConfigKind::Secret, SecretOrConfigKind::Config] {
        let payloads = from.secrets_or_configs(kind).iter();
        for (id, payload) in payloads.filter(|(id, _)| !skep.secrets_or_configs(kind).contains_key(*id)) {
            let create = CreateSecretOrConfig {
                kind: kind.into(),
                id: id.clone(),
                spec: payload.spec.clone(),
            };
            let what = format!("{} {}", kind.as_str(), payload.spec.name);
            missing.push((id.as_str(), what, Change::CreateSecretOrConfig(create)));
        }
    }
    missing
}

impl Import {
    fn add(&mut self, state: &mut ClusterState, what: String, change: Change) -> Result<(), ImportError> {
        let command = Command {
            change: Some(change),
            ..Command::default()
        };
        if let Some(refused) = state.apply(state.index + 1, &command).rejection {
            let reason = refused.message;
            return Err(ImportError::Refused { what, reason });
        }
        self.changes.extend(command.change);
        Ok(())
    }
}
