//! Serves `/skep/swarm/tokens` for `skep swarm token`. Creates, lists and removes join tokens that expire or have a limited number of
//! uses. The docker CLI has no option for such tokens. Validates the requested role, lifetime and number of uses.
//! `swarm/src/core/apply/join_token.rs` limits the number of tokens.

use hyper::StatusCode;
use hyper::body::Incoming;
use skep_manager::Clock;
use skep_manager::invitation::token_digest;
use skep_manager::token;
use skep_model::api::tokens::{CreateToken, TokenCreated, TokenInfo};
use skep_model::duration;
use skep_model::id::object_id;
use skep_model::{Change, CreateJoinToken, JoinToken, RemoveJoinToken, Role, Timestamp, Word};

use crate::Api;
use crate::answer::{Answer, bad_request, empty, json as json_answer, manager, ok, read_own_json};
use crate::core::shape::time;
use crate::daemon::ApiError;

fn role(word: &str) -> Result<Role, ApiError> {
    match word {
        "worker" => Ok(Role::Worker),
        "manager" => Ok(Role::Manager),
        _ => Err(bad_request(format!(
            "invalid role {word}: expected worker or manager"
        ))),
    }
}

/// The expiry time of a token created now, or 0 for never.
fn end(expires: Option<&str>) -> Result<Timestamp, ApiError> {
    let Some(text) = expires else { return Ok(0) };
    match duration::parse(text) {
        Some(time) if time > 0 => Ok(Clock::default().now().saturating_add(time)),
        _ => Err(bad_request(format!(
            "invalid time {text}: expected a duration such as 90m or 24h"
        ))),
    }
}

pub async fn list(api: &Api) -> Answer {
    let (_, state) = api.fresh_state().await?;
    let now = Clock::default().now();
    let tokens = state.cluster.iter().flat_map(|cluster| &cluster.join_tokens);
    let shown = tokens.filter(|token| token.is_valid(now)).map(|token| TokenInfo {
        id: token.id.clone(),
        role: token.role().word().to_string(),
        uses_left: token.uses_left,
        created_at: time(token.created_at),
        expires_at: (token.expires_at != 0).then(|| time(token.expires_at)),
    });
    ok(&shown.collect::<Vec<_>>())
}

/// Responds with the token, which is not stored anywhere, and the address to join.
pub async fn create(api: &Api, body: Incoming) -> Answer {
    let new: CreateToken = read_own_json(body).await?;
    let (role, expires_at) = (role(&new.role)?, end(new.expires.as_deref())?);
    if new.uses == Some(0) {
        return Err(bad_request("a token must have at least one use"));
    }
    let (manager, state) = api.fresh_state().await?;
    let root = state.cluster.as_ref().map_or("", |cluster| &cluster.root_ca_cert);
    let text = token::make(root, rand::random());
    let record = JoinToken {
        id: object_id(rand::random()),
        role: role as i32,
        digest: token_digest(&text),
        created_at: 0,
        expires_at,
        uses_left: new.uses,
    };
    let answer = TokenCreated {
        id: record.id.clone(),
        token: text,
        address: state
            .nodes
            .get(&api.manager_id())
            .map(|node| node.manager_address.clone()),
    };
    manager
        .propose(Change::CreateJoinToken(CreateJoinToken { token: record }))
        .await?;
    json_answer(StatusCode::CREATED, &answer)
}

pub async fn remove(api: &Api, id: &str) -> Answer {
    let manager = manager(api.daemon.membership())?;
    let id = id.to_string();
    manager
        .propose(Change::RemoveJoinToken(RemoveJoinToken { id }))
        .await?;
    empty(StatusCode::OK)
}
