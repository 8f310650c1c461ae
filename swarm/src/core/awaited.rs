//! Nodes of a swarm that came from Docker Swarm, whose hosts have not joined yet. Makes the join token by which a host takes such a
//! node's place, with its id, labels and role.
//!
//! A host's name proves nothing, and labels decide which node gets which secrets. Each awaited node therefore has its own token. The
//! token is derived from the manager token: nothing is stored, and a rotation of the manager token replaces all of them.

use ring::hmac;

use crate::model::id::object_id;
use crate::model::*;

/// The message of an awaited node.
pub const MESSAGE: &str =
    "the host has not joined since the move from Docker Swarm: `skep migrate status` shows how";

/// The join token of the awaited node `node_id`. The token has the form of every other join token.
pub fn join_token(manager_token: &str, node_id: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, manager_token.as_bytes());
    let mut secret = [0; 16];
    secret.copy_from_slice(&hmac::sign(&key, node_id.as_bytes()).as_ref()[..16]);
    let (root, _) = manager_token.rsplit_once('-').unwrap_or_default();
    format!("{root}-{}", object_id(secret))
}

/// The role of a host that takes the node's place now. `None` if the node is not awaited, or while a manager's join is under way.
///
/// A node stays awaited until its first session, so that a host can repeat a join that failed.
pub fn open_role(node: &Node) -> Option<Role> {
    let is_joining = !node.manager_address.is_empty();
    let role = Role::try_from(node.awaited_as.filter(|_| !is_joining)?).ok()?;
    Some(role.max(node.spec.role()))
}
