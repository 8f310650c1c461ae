//! Adds and removes silences.

use std::sync::Arc;

use skep_model::*;

use super::context::{ApplyContext, ApplyResult};
use crate::errors::{failed_precondition, invalid};
use crate::state::ClusterState;

/// Every node receives all silences, so their number and size are limited.
const MAX_SILENCES: usize = 200;
const MAX_SILENCE_BYTES: usize = 1 << 10;

/// The version of the swarm's record stays the same, so a silence never conflicts with a user's update.
pub fn update(state: &mut ClusterState, at: ApplyContext, c: &UpdateSilence) -> ApplyResult {
    let stored = state.cluster.iter().flat_map(|cluster| &cluster.silences);
    let others = stored.filter(|silence| silence.is_active(at.now) && !silence.matches(&c.check, &c.object));
    let mut silences = Vec::from_iter(others.cloned());
    if !c.remove {
        if c.check.len() + c.object.len() > MAX_SILENCE_BYTES {
            return Err(invalid(format!(
                "the names of the check and the object have more than {MAX_SILENCE_BYTES} bytes"
            )));
        }
        if silences.len() >= MAX_SILENCES {
            return Err(failed_precondition(format!(
                "the swarm has {MAX_SILENCES} silences, which is the limit: remove one first"
            )));
        }
        silences.push(Silence {
            check: c.check.clone(),
            object: c.object.clone(),
            expires_at: c.duration.map(|duration| at.now.saturating_add(duration)),
        });
    }
    if let Some(cluster) = &mut state.cluster {
        Arc::make_mut(cluster).silences = silences;
    }
    Ok(Applied::default())
}
