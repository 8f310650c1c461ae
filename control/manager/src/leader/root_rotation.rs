//! Finishes a rotation of the root certificate (`docker swarm ca --rotate`). Once every node has a
//! certificate from the new root, the old root is dropped and the join tokens change. A node that is down
//! delays this step until it returns or is removed.
//!
//! This follows swarmkit (ca/reconciler.go). Nodes renew their certificates when they are told to trust
//! another root.

use std::sync::Arc;
use std::time::Duration;

use skep_common::chain;
use skep_model::*;
use skep_orchestrator::state::ClusterState;
use skep_orchestrator::trusted_roots;

use super::log_access::Log;
use crate::ca::token;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The rotation in progress, if every node already has a certificate from its new root.
fn completed_rotation(state: &ClusterState) -> Option<&RootRotation> {
    let rotation = state.cluster.as_ref()?.root_rotation.as_ref()?;
    let issuer = trusted_roots::digest(&rotation.ca_cert);
    let all = state.nodes.values().all(|n| n.issuer_digest == issuer);
    all.then_some(rotation)
}

/// Finishes a root rotation once all nodes have new certificates. Runs while this manager leads.
pub async fn finish(log: Arc<impl Log>) {
    let mut state = log.state();
    loop {
        let current = state.borrow_and_update().clone();
        if let Some(rotation) = completed_rotation(&current) {
            let change = FinishRootRotation {
                ca_cert: rotation.ca_cert.clone(),
                worker_token: token::generate(&rotation.ca_cert, rand::random()),
                manager_token: token::generate(&rotation.ca_cert, rand::random()),
            };
            match log.propose(Change::FinishRootRotation(change)).await {
                Ok(_) => tracing::info!("the new root certificate has taken over"),
                Err(error) => {
                    tracing::warn!(error = %chain(&error), "finish the rotation of the root");
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
            }
        }
        if state.changed().await.is_err() {
            return;
        }
    }
}
