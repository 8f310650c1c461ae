//! Checks a joining node's token, and generates the node's id. Returns the errors "invalid join token" and
//! "too many nodes have joined from this address or with this token". The limits are in
//! `rpc/core/join_limiter.rs`.

use skep_model::id::object_id;
use skep_model::{Cluster, JoinTokenId, NodeId, Role};
use tonic::{Extensions, Status};

use super::ServerState;
use crate::ca::subject::role_name;
use crate::ca::token;
use crate::ca::token_auth::{TokenGrant, token_digest, validate_token};

/// Derives a joining node's id from its key, so that a retry gets the same id.
pub fn node_id(csr_pem: &str) -> NodeId {
    let mut bytes = [0; 16];
    bytes.copy_from_slice(&token_digest(csr_pem)[..16]);
    object_id(bytes).into()
}

impl ServerState {
    /// Returns the role that the caller's token grants. `imported_role` is set if the token belongs to a node
    /// that was imported from Docker Swarm and has yet to join.
    pub(super) fn check_token(
        &self,
        cluster: &Cluster,
        caller: &Extensions,
        text: &str,
        imported_role: Option<Role>,
    ) -> Result<TokenGrant, Status> {
        let awaited = imported_role.map(|role| TokenGrant {
            role,
            join_token: JoinTokenId::new(),
        });
        let grant = awaited
            .or_else(|| validate_token(cluster, text, self.group.clock().now()))
            .ok_or_else(|| Status::invalid_argument(token::InvalidToken.to_string()))?;
        let name = match grant.join_token.as_str() {
            "" => role_name(grant.role),
            id => id,
        };
        let counted = self.admission.admit_join(caller, name);
        counted.map_err(|wait| {
            let seconds = wait.as_secs() + 1;
            Status::failed_precondition(format!(
                "too many nodes have joined from this address or with this token: try again in {seconds} s"
            ))
        })?;
        Ok(grant)
    }

    /// Recognizes a retried join whose first response was lost. Returns the id and Raft id of the node that
    /// was already created for `key`, so that the retry does not consume the token again. The returned id
    /// differs from `node_id` if the node was imported from Docker Swarm.
    pub(super) fn find_created_node(&self, node_id: &NodeId, key: &[u8]) -> Option<(NodeId, u64)> {
        let state = self.group.state().borrow().clone();
        let mut nodes = state.nodes.values();
        let node =
            nodes.find(|node| (node.id == node_id || node.imported_role.is_some()) && node.key == key)?;
        (!node.had_session).then(|| (node.id.clone(), node.raft_id))
    }
}
