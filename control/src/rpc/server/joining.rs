//! Accepts or refuses a joining node by its token: the errors "invalid join token" and "too many nodes have joined from
//! this address or with this token". The limits themselves: `core/joins.rs`. Also makes the new node's id.

use skep_swarm::model::Cluster;
use skep_swarm::model::id::object_id;
use tonic::{Extensions, Status};

use super::Desk;
use crate::ca::invitation::{Invitation, invitation, token_digest};
use crate::ca::names::role_name;
use crate::ca::token;

/// A joining node's id. It follows from the node's key, so that a node that asks again is the same one.
pub fn node_id(csr_pem: &str) -> String {
    let mut bytes = [0; 16];
    bytes.copy_from_slice(&token_digest(csr_pem)[..16]);
    object_id(bytes)
}

impl Desk {
    /// What the caller may become by the token it shows.
    pub(super) fn invited(
        &self,
        cluster: &Cluster,
        caller: &Extensions,
        text: &str,
    ) -> Result<Invitation, Status> {
        let invitation = invitation(cluster, text, self.group.clock().now())
            .ok_or_else(|| Status::invalid_argument(token::InvalidToken.to_string()))?;
        let name = match invitation.join_token.as_str() {
            "" => role_name(invitation.role),
            id => id,
        };
        let counted = self.door.join(caller, name);
        counted.map_err(|wait| {
            let seconds = wait.as_secs() + 1;
            Status::failed_precondition(format!(
                "too many nodes have joined from this address or with this token: try again in {seconds} s"
            ))
        })?;
        Ok(invitation)
    }

    /// The Raft id of a node that was created for this key and did not hear of it. It takes no second use of its token.
    pub(super) fn created_before(&self, node_id: &str, key: &[u8]) -> Option<u64> {
        let node = self.group.state().borrow().nodes.get(node_id).cloned()?;
        (!node.had_session && node.key == key).then_some(node.raft_id)
    }
}
