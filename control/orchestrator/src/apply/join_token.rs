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
    let mut tokens = valid_tokens(state, at);
    if tokens.len() >= MAX_JOIN_TOKENS {
        return Err(failed_precondition(format!(
            "the swarm has {MAX_JOIN_TOKENS} join tokens: remove some first (skep swarm token rm)"
        )));
    }
    tokens.push(JoinToken {
        created_at: at.now,
        ..c.token.clone()
    });
    store(state, tokens);
    Ok(Applied::default())
}

pub fn remove(state: &mut ClusterState, at: ApplyContext, c: &RemoveJoinToken) -> ApplyResult {
    let mut tokens = valid_tokens(state, at);
    let before = tokens.len();
    tokens.retain(|token| token.id != c.id);
    if tokens.len() == before {
        return Err(not_found("join token", &c.id));
    }
    store(state, tokens);
    Ok(Applied::default())
}

/// Counts one use of the token with this id. Fails if the token has expired or is used up. Call this after
/// all other checks of the joining node have passed.
pub fn consume(state: &mut ClusterState, at: ApplyContext, id: &JoinTokenId) -> Result<(), Rejection> {
    if id.is_empty() {
        return Ok(());
    }
    let mut tokens = valid_tokens(state, at);
    let Some(token) = tokens.iter_mut().find(|token| token.id == id) else {
        return Err(failed_precondition(
            "the join token has expired or was used up: create a new one with 'skep swarm token create'",
        ));
    };
    if let Some(left) = &mut token.uses_left {
        *left -= 1;
    }
    store(state, tokens);
    Ok(())
}

/// Returns a copy of the tokens, without those that have expired or are used up.
fn valid_tokens(state: &ClusterState, at: ApplyContext) -> Vec<JoinToken> {
    let tokens = state.cluster.iter().flat_map(|cluster| &cluster.join_tokens);
    tokens.filter(|token| token.is_valid(at.now)).cloned().collect()
}

/// Replaces the tokens. The version of the swarm's record stays the same, so token changes never conflict
/// with a user's update.
fn store(state: &mut ClusterState, tokens: Vec<JoinToken>) {
    if let Some(cluster) = &mut state.cluster {
        Arc::make_mut(cluster).join_tokens = tokens;
    }
}
