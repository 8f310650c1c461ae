//! Checks whether a manager of a given swarm responds at an address. Used when a node looks for its managers,
//! and before a restore.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tonic::{Code, Status};

use crate::clock::Clock;
use crate::rpc::channel::{ANY_MANAGER, Credentials, Dialer, Trust, describe_status};
use crate::rpc::tls;
use crate::rpc::wire::ca_client::CaClient;

const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum PingError {
    #[error("no manager of this node's swarm responds at {address}: {reason}")]
    Unreachable { address: String, reason: String },
    #[error("the manager at {address} refuses this node: {reason}")]
    Refused { address: String, reason: String },
}

/// Succeeds if a manager of this node's swarm responds at `address` and accepts this node. Works even without
/// a leader.
pub async fn ping_manager(credentials: &Credentials, address: &str) -> Result<(), PingError> {
    let call = async {
        let mut client = client(Trust::Member(credentials.clone()), address)?;
        client.verify(()).await
    };
    let response = timeout(TIMEOUT, call).await;
    let response = response.unwrap_or_else(|_| Err(Status::deadline_exceeded("it did not respond in time")));
    let Err(status) = response else { return Ok(()) };
    let address = address.to_string();
    let reason = describe_status(&status);
    Err(match status.code() {
        Code::PermissionDenied => PingError::Refused { address, reason },
        _ => PingError::Unreachable { address, reason },
    })
}

/// Whether a manager responds at `address` with a certificate signed by a root in `root_pem`.
pub async fn is_manager_at(root_pem: &str, clock: &Clock, address: &str) -> bool {
    let call = async {
        let config = tls::pinned_config(root_pem).map_err(|error| Status::internal(error.to_string()))?;
        let mut client = client(Trust::Pinned(Arc::new(config), clock.clone()), address)?;
        client.get_root(()).await
    };
    matches!(timeout(TIMEOUT, call).await, Ok(Ok(_)))
}

fn client(trust: Trust, address: &str) -> Result<CaClient<tonic::transport::Channel>, Status> {
    let channel = Dialer::new(trust, Arc::default()).channel(address, ANY_MANAGER);
    channel
        .map(CaClient::new)
        .map_err(|error| Status::invalid_argument(error.to_string()))
}
