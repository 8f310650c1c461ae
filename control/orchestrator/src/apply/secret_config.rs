//! Creates, changes and removes secrets and configs. Returns the errors "only updates to Labels are allowed"
//! and "is in use by the following services". `control/orchestrator/src/secret_config.rs` limits their names
//! and sizes. `control/orchestrator/src/secret_config/revisions.rs` decides which content a service gets.
//!
//! In Swarm: swarmkit manager/controlapi/secret.go, config.go.

use std::sync::Arc;

use prost::bytes::Bytes;
use skep_model::*;

use super::context::{ApplyContext, ApplyResult, check_version};
use crate::errors::{duplicate, invalid, not_found};
use crate::labels;
use crate::secret_config::{MUTABLE_LABEL, check_replaceable, revisions};
use crate::state::ClusterState;

pub fn create(state: &mut ClusterState, at: ApplyContext, c: &CreateSecretOrConfig) -> ApplyResult {
    let kind = c.kind();
    let name = &c.spec.name;
    let existing = state.secrets_or_configs(kind);
    let is_taken = |other: &Arc<SecretOrConfig>| other.spec.name.eq_ignore_ascii_case(name);
    if existing.contains_key(&c.id) || existing.values().any(is_taken) {
        return Err(duplicate(kind.as_str(), name));
    }
    let object = SecretOrConfig {
        id: c.id.clone(),
        meta: at.new_meta(),
        spec: c.spec.clone(),
        ..SecretOrConfig::default()
    };
    state
        .secrets_or_configs_mut(kind)
        .insert(c.id.clone(), Arc::new(object));
    Ok(Applied::default())
}

/// Updates the labels and the content. Unchanged content is always accepted, because every
/// `docker stack deploy` resends all secrets and configs in full.
pub fn update(state: &mut ClusterState, at: ApplyContext, c: &UpdateSecretOrConfig) -> ApplyResult {
    const ONLY_LABELS: &str = "only updates to Labels are allowed";
    let kind = c.kind();
    let found = state.secrets_or_configs_mut(kind).get_mut(&c.id);
    let object = found.ok_or_else(|| not_found(kind.as_str(), &c.id))?;
    let name = &object.spec.name;
    if c.spec.name != *name {
        return Err(invalid(ONLY_LABELS));
    }
    let has_data = !c.spec.data.is_empty();
    if has_data && c.spec.data != object.spec.data {
        check_replaceable(kind, &object.spec)?;
        if c.spec.labels.get(STACK_LABEL) != object.spec.labels.get(STACK_LABEL) {
            return Err(invalid(format!(
                "{ONLY_LABELS}: {} {name} has other content, and is not this stack's: mark it as external, or rename it",
                kind.as_str()
            )));
        }
        if kind == SecretOrConfigKind::Secret && labels::flag(&c.spec.labels, MUTABLE_LABEL) != Some(true) {
            return Err(invalid(format!(
                "{ONLY_LABELS}: to replace the content of secret {name}, give it the label {MUTABLE_LABEL}=true, or run 'skep secret update {name} FILE'"
            )));
        }
    }
    check_version(&object.meta, object.meta.version, c.version)?;
    let object = Arc::make_mut(object);
    object.spec.labels.clone_from(&c.spec.labels);
    if has_data {
        store_content(object, at, &c.spec.data);
    }
    at.touch(&mut object.meta);
    Ok(Applied::default())
}

/// Replaces or revokes content, and updates the services if the command requests it.
pub fn update_content(state: &mut ClusterState, at: ApplyContext, c: &UpdateContent) -> ApplyResult {
    let kind = c.kind();
    let found = state.secrets_or_configs_mut(kind).get_mut(&c.id);
    let object = found.ok_or_else(|| not_found(kind.as_str(), &c.id))?;
    if c.data.as_ref().is_some_and(|data| *data != object.spec.data) {
        check_replaceable(kind, &object.spec)?;
    }
    let object = Arc::make_mut(object);
    if let Some(data) = &c.data {
        store_content(object, at, data);
    }
    if c.revoke {
        object.old_contents.clear();
    }
    at.touch(&mut object.meta);
    let current = object.revision;
    if c.roll_out || c.revoke {
        let outdated = state.services.values().filter(|service| {
            revisions::revision_in(&service.spec.task, kind, &c.id).is_some_and(|used| used != current)
        });
        for service in outdated.cloned().collect::<Vec<_>>() {
            roll_out(state, at, &service);
        }
    }
    Ok(Applied::default())
}

/// Makes `data` the current content. If the same content is already stored, its revision is reused, so the
/// tasks that use it are not replaced.
fn store_content(object: &mut SecretOrConfig, at: ApplyContext, data: &Bytes) {
    object.written_index = at.index;
    if object.spec.data == *data {
        return;
    }
    let known = object.old_contents.iter().position(|old| old.data == *data);
    let revision = match known {
        Some(index) => object.old_contents.remove(index).revision,
        None => {
            // Base the revision number on the Raft index, so that no number is used twice. Restoring a backup
            // can roll back `last_revision`, but never reuses an index. The index alone is not unique either,
            // because the commands in one log entry share it.
            object.last_revision = at.index.max(object.last_revision + 1);
            object.last_revision
        }
    };
    object.old_contents.push(OldContent {
        revision: std::mem::replace(&mut object.revision, revision),
        data: std::mem::replace(&mut object.spec.data, data.clone()),
        replaced_at: at.now,
    });
}

/// Starts a service update in which only the revisions of the service's secrets and configs change. If the
/// service is a job, this update does not rerun it, unlike other updates.
fn roll_out(state: &mut ClusterState, at: ApplyContext, old: &Service) {
    let mut service = Service {
        previous_spec: Some(old.spec.clone()),
        spec_version: at.index,
        user_version: at.index,
        update_status: None,
        update_progress: None,
        ..old.clone()
    };
    revisions::pin(state, Some(old), &mut service.spec);
    at.touch(&mut service.meta);
    state.services.insert(old.id.clone(), Arc::new(service));
}

pub fn expire_contents(state: &mut ClusterState, at: ApplyContext) -> ApplyResult {
    for (kind, id, revision) in revisions::expired(state, at.now) {
        if let Some(object) = state.secrets_or_configs_mut(kind).get_mut(&id).map(Arc::make_mut) {
            object.old_contents.retain(|old| old.revision != revision);
            at.touch(&mut object.meta);
        }
    }
    Ok(Applied::default())
}

/// Removes a secret or config unless a service uses it. Ignores tasks of removed services, so that
/// `docker stack rm` succeeds at once.
pub fn remove(state: &mut ClusterState, c: &RemoveSecretOrConfig) -> ApplyResult {
    let kind = c.kind();
    let object = state.secrets_or_configs(kind).get(&c.id);
    let object = object.ok_or_else(|| not_found(kind.as_str(), &c.id))?;
    let uses = |spec: &ServiceSpec| {
        spec.task
            .container
            .references()
            .any(|(k, r)| k == kind && r.id == c.id)
    };
    let users: Vec<&str> = state
        .services
        .values()
        .filter(|s| uses(&s.spec))
        .map(|s| s.spec.name.as_str())
        .collect();
    if !users.is_empty() {
        let services = if users.len() == 1 { "service" } else { "services" };
        return Err(invalid(format!(
            "{} '{}' is in use by the following {services}: {}",
            kind.as_str(),
            object.spec.name,
            users.join(", ")
        )));
    }
    state.secrets_or_configs_mut(kind).remove(&c.id);
    Ok(Applied::default())
}
