//! Stores the join tokens of `skep swarm token`, limits their number, and counts their uses. Returns the
//! error "the join token has expired or was used up".
//!
//! A use is counted when the joining node is stored. So if a token has one use left, only one node can join
//! with it.

use std::sync::Arc;

use skep_model::*;

use super::context::{ApplyContext, ApplyResult};
use crate::errors::{failed_precondition, not_found};
use crate::state::ClusterState;

/// The maximum number of join tokens that are valid at the same time.
const MAX_JOIN_TOKENS: usize = 1000;

pub fn create(state: &mut ClusterState, at: ApplyContext, c: &CreateJoinToken) -> ApplyResult {
    let tokens = valid_tokens(state, at)?;
    if tokens.len() >= MAX_JOIN_TOKENS {
        return Err(failed_precondition(format!(
            "the swarm has {MAX_JOIN_TOKENS} join tokens: remove some first (skep swarm token rm)"
        )));
    }
    tokens.push(JoinToken {
        created_at: at.now,
        ..c.token.clone()
    });
    Ok(Applied::default())
}

pub fn remove(state: &mut ClusterState, at: ApplyContext, c: &RemoveJoinToken) -> ApplyResult {
    let tokens = valid_tokens(state, at)?;
    let before = tokens.len();
    tokens.retain(|token| token.id != c.id);
    if tokens.len() == before {
        return Err(not_found("join token", &c.id));
    }
    Ok(Applied::default())
}

/// Counts one use of the token with this id. Fails if the token has expired or is used up. Call this after
/// all other checks of the joining node have passed.
pub fn consume(state: &mut ClusterState, at: ApplyContext, id: &JoinTokenId) -> Result<(), Rejection> {
    if id.is_empty() {
        return Ok(());
    }
    let tokens = valid_tokens(state, at)?;
    let Some(token) = tokens.iter_mut().find(|token| token.id == id) else {
        return Err(failed_precondition(
            "the join token has expired or was used up: create a new one with skep swarm token",
        ));
    };
    if let Some(left) = &mut token.uses_left {
        *left -= 1;
    }
    Ok(())
}

/// Drops expired and used-up tokens, and returns the remaining tokens. The version of the swarm's record
/// stays the same, so token changes never conflict with a user's update.
fn valid_tokens(state: &mut ClusterState, at: ApplyContext) -> Result<&mut Vec<JoinToken>, Rejection> {
    let cluster = state.cluster.as_mut();
    let cluster = cluster.ok_or_else(|| failed_precondition("the swarm is not initialized"))?;
    let tokens = &mut Arc::make_mut(cluster).join_tokens;
    tokens.retain(|token| token.is_valid(at.now));
    Ok(tokens)
}
