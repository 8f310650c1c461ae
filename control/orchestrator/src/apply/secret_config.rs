//! Creates, changes and removes secrets and configs. Returns the errors "only updates to Labels are allowed"
//! and "is in use by the following services". `control/orchestrator/src/secret_config.rs` limits their names
//! and sizes.
//!
//! In Swarm: swarmkit manager/controlapi/secret.go, config.go.

use std::sync::Arc;

use skep_model::*;

use super::context::{ApplyContext, ApplyResult, check_version};
use crate::errors::{duplicate, invalid, not_found};
use crate::secret_config::references;
use crate::state::ClusterState;

pub fn create(state: &mut ClusterState, at: ApplyContext, c: &CreatePayload) -> ApplyResult {
    let kind = c.kind();
    let name = &c.spec.name;
    let existing = state.payloads(kind);
    let is_taken = |p: &Arc<Payload>| p.spec.name.eq_ignore_ascii_case(name);
    if existing.contains_key(&c.id) || existing.values().any(is_taken) {
        return Err(duplicate(kind.as_str(), name));
    }
    let payload = Payload {
        id: c.id.clone(),
        meta: at.new_meta(),
        spec: c.spec.clone(),
    };
    state.payloads_mut(kind).insert(c.id.clone(), Arc::new(payload));
    Ok(Applied::default())
}

/// Updates the labels. Unchanged data is accepted, because every `docker stack deploy` resends all secrets
/// and configs in full.
pub fn update(state: &mut ClusterState, at: ApplyContext, c: &UpdatePayload) -> ApplyResult {
    let kind = c.kind();
    let found = state.payloads_mut(kind).get_mut(&c.id);
    let payload = found.ok_or_else(|| not_found(kind.as_str(), &c.id))?;
    let stored = &payload.spec;
    let is_same_data = c.spec.data.is_empty() || c.spec.data == stored.data;
    if c.spec.name != stored.name || !is_same_data {
        return Err(invalid("only updates to Labels are allowed"));
    }
    check_version(&payload.meta, payload.meta.version, c.version)?;
    let payload = Arc::make_mut(payload);
    payload.spec.labels.clone_from(&c.spec.labels);
    at.touch(&mut payload.meta);
    Ok(Applied::default())
}

/// Removes a secret or config unless a service uses it. Ignores tasks of removed services, so that
/// `docker stack rm` succeeds at once.
pub fn remove(state: &mut ClusterState, c: &RemovePayload) -> ApplyResult {
    let kind = c.kind();
    let payload = state.payloads(kind).get(&c.id);
    let payload = payload.ok_or_else(|| not_found(kind.as_str(), &c.id))?;
    let uses = |spec: &ServiceSpec| references(&spec.task.container).any(|(k, r)| k == kind && r.id == c.id);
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
            payload.spec.name,
            users.join(", ")
        )));
    }
    state.payloads_mut(kind).remove(&c.id);
    Ok(Applied::default())
}
