//! Decides which content of a secret or config a service gets, and when old contents expire.
//!
//! Each reference in a service's spec is pinned to one revision. A new revision therefore replaces tasks like
//! any other change of the spec, and a rollback restores the old revision.
//!
//! `docker stack deploy` sends all secrets and configs first, and then updates each service. Storing new
//! content does not update any service by itself. A service thus gets its new content and its new image in a
//! single update.

use skep_model::*;

use crate::state::{By, ClusterState, has_ended};

/// How long an old content is kept after it was replaced.
pub const RETENTION: Nanos = 30 * 24 * 3600 * SECOND;
/// The max number of old contents that are kept for [`RETENTION`]. The limit exists because the managers hold
/// them in memory. A content that a service or its rollback needs is kept regardless of this limit.
const MAX_OLD_CONTENTS: usize = 10;

/// The revision of a secret or config in a task's spec. `None` if the spec does not refer to `id`.
pub fn revision_in(spec: &TaskSpec, kind: SecretOrConfigKind, id: &SecretOrConfigId) -> Option<u64> {
    let found = spec
        .container
        .references()
        .find(|(other, reference)| *other == kind && reference.id == id);
    found.map(|(_, reference)| reference.revision)
}

/// Pins each reference to a secret or config in a service's new spec to one revision. `old` is the service
/// before the update.
///
/// The service gets the current revision if a client has written the secret or config since the service's
/// last update. Otherwise the service keeps the revision that it has, so that scaling a service does not undo
/// its rollback.
pub fn pin(state: &ClusterState, old: Option<&Service>, spec: &mut ServiceSpec) {
    set_revisions(state, spec, |kind, object, _| {
        let old = old.filter(|old| old.user_version > object.written_index)?;
        revision_in(&old.spec.task, kind, &object.id)
    });
}

/// If a reference points to expired or revoked content, points it to the current content instead. A rollback
/// can then still restore the rest of the spec.
pub fn replace_missing(state: &ClusterState, spec: &mut ServiceSpec) {
    set_revisions(state, spec, |_, _, revision| Some(revision));
}

/// Sets each of the spec's references to a secret or config to the revision that `choose` returns. Uses the
/// current revision if `choose` returns `None` or a revision that is no longer stored.
fn set_revisions(
    state: &ClusterState,
    spec: &mut ServiceSpec,
    choose: impl Fn(SecretOrConfigKind, &SecretOrConfig, u64) -> Option<u64>,
) {
    let container = &mut spec.task.container;
    let secrets = container
        .secrets
        .iter_mut()
        .map(|r| (SecretOrConfigKind::Secret, r));
    let configs = container
        .configs
        .iter_mut()
        .map(|r| (SecretOrConfigKind::Config, r));
    for (kind, reference) in secrets.chain(configs) {
        if let Some(object) = state.secrets_or_configs(kind).get(&reference.id) {
            reference.revision = choose(kind, object, reference.revision)
                .filter(|revision| object.content(*revision).is_some())
                .unwrap_or(object.revision);
        }
    }
}

/// Warns about each content that a rollback to `spec` cannot restore.
pub fn rollback_warnings(state: &ClusterState, spec: &ServiceSpec) -> Vec<String> {
    let missing = spec.task.container.references().filter(|(kind, reference)| {
        let object = state.secrets_or_configs(*kind).get(&reference.id);
        object.is_some_and(|object| object.content(reference.revision).is_none())
    });
    let warnings = missing.map(|(kind, reference)| {
        format!(
            "the earlier content of {} {} was revoked or has expired: the service gets the current content",
            kind.as_str(),
            reference.name
        )
    });
    warnings.collect()
}

/// The old contents that have expired, as (kind, id, revision).
pub fn expired(state: &ClusterState, now: Timestamp) -> Vec<(SecretOrConfigKind, SecretOrConfigId, u64)> {
    let mut expired = Vec::new();
    for kind in [SecretOrConfigKind::Secret, SecretOrConfigKind::Config] {
        for object in state.secrets_or_configs(kind).values() {
            for (newer_count, old) in object.old_contents.iter().rev().enumerate() {
                let is_due =
                    newer_count >= MAX_OLD_CONTENTS || now.saturating_sub(old.replaced_at) >= RETENTION;
                if is_due && !is_needed(state, kind, &object.id, old.revision, now) {
                    expired.push((kind, object.id.clone(), old.revision));
                }
            }
        }
    }
    expired
}

/// Whether a service, an unfinished task or the rollback of a recent update uses this content.
fn is_needed(
    state: &ClusterState,
    kind: SecretOrConfigKind,
    id: &SecretOrConfigId,
    revision: u64,
    now: Timestamp,
) -> bool {
    let uses = |spec: &TaskSpec| revision_in(spec, kind, id) == Some(revision);
    let needs = |service: &Service| {
        let is_recent = now.saturating_sub(service.meta.updated_at) < RETENTION;
        let previous = service.previous_spec.as_ref().filter(|_| is_recent);
        uses(&service.spec.task) || previous.is_some_and(|spec| uses(&spec.task))
    };
    let mut tasks = state.tasks.by(By::SecretOrConfig, id);
    state.services.values().any(|service| needs(service))
        || tasks.any(|task| !has_ended(task) && uses(&task.spec))
}
