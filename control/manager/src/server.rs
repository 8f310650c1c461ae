//! The managers' side of calls between nodes. In `server/`, `listener.rs` sets the connection timeouts,
//! `authorization.rs` decides who may call, `node_limits.rs` limits each node, `admission.rs` limits callers
//! without a certificate, `ca.rs` issues certificates, and `relay.rs` connects nodes to a leader that they
//! cannot reach.

mod admission;
mod authorization;
mod ca;
mod control;
mod heartbeat;
mod join_token_check;
mod listener;
mod logs;
mod membership;
mod node_limits;
mod raft;
mod relay;
mod reverse_tunnel;
mod session;

use std::sync::Arc;

use tokio::sync::Semaphore;
use tonic::{Status, Streaming};

use crate::leader::LeaderRunner;
use crate::node_requests::NodeRequests;
use crate::raft::group::Group;
use crate::raft::propose::Proposer;
use crate::rpc::channel::SESSION_TIMEOUT;
use crate::rpc::connection_gate::Gate;
use admission::AdmissionControl;

pub use authorization::Authorizer;
pub use heartbeat::serve_heartbeats;

#[cfg(test)]
pub(crate) use authorization::METHODS;

pub use listener::{ServerError, bind, serve};

/// The max number of relayed connections to the leader that are being opened at once. The leader aborts
/// handshakes if too many from one address are in progress, and this manager needs some for Raft.
pub const MAX_RELAY_DIALS: usize = 8;

/// State shared by the gRPC services. Each service is implemented on this type, in its own file in `server/`.
pub struct ServerState {
    pub group: Arc<Group>,
    pub proposer: Arc<Proposer>,
    pub node_requests: Arc<NodeRequests>,
    pub leader_runner: Arc<LeaderRunner>,
    pub authorizer: Arc<Authorizer>,
    pub gate: Arc<Gate>,
    pub admission: Arc<AdmissionControl>,
    /// Has [`MAX_RELAY_DIALS`] permits.
    pub relay_dials: Semaphore,
}

/// Reads the first message of a node's stream. `missing` is the error text if the message times out or the
/// stream is empty.
async fn first_message<T>(stream: &mut Streaming<T>, missing: &str) -> Result<T, Status> {
    let first = tokio::time::timeout(SESSION_TIMEOUT, stream.message()).await;
    let first = first.map_err(|_| Status::deadline_exceeded(missing))??;
    first.ok_or_else(|| Status::invalid_argument(missing))
}
