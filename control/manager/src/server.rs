//! The managers' side of calls between nodes. In `rpc/server/`, `port.rs` sets the connection timeouts, `guard.rs` decides who may
//! call, `budget.rs` limits each node, `door.rs` limits callers without a certificate, and `ca.rs` issues certificates.

mod budget;
mod ca;
mod control;
mod door;
mod guard;
mod joining;
mod logs;
mod membership;
mod port;
mod pulses;
mod raft;
mod session;
mod visits;

use std::sync::Arc;
use std::time::Duration;

use tonic::{Status, Streaming};

use crate::leader::Lead;
use crate::node_requests::Orders;
use crate::raft::group::Group;
use crate::raft::propose::Proposer;
use crate::raft::pulse::Pulses;
use crate::rpc::gate::Gate;
use door::Door;

pub use guard::Guard;
pub use pulses::serve_pulses;

#[cfg(test)]
pub(crate) use guard::METHODS;

pub use port::{ServerError, bind, serve};

/// State shared by the gRPC services. Each service is implemented on this type, in its own file in `server/`.
pub struct Desk {
    pub group: Arc<Group>,
    pub pulses: Arc<Pulses>,
    pub proposer: Arc<Proposer>,
    pub orders: Arc<Orders>,
    pub lead: Arc<Lead>,
    pub guard: Arc<Guard>,
    pub gate: Arc<Gate>,
    pub door: Arc<Door>,
}

/// Reads the first message of a node's stream. `missing` is the error text if the message times out or the stream is empty.
async fn first_message<T>(stream: &mut Streaming<T>, missing: &str) -> Result<T, Status> {
    let first = tokio::time::timeout(Duration::from_secs(5), stream.message()).await;
    let first = first.map_err(|_| Status::deadline_exceeded(missing))??;
    first.ok_or_else(|| Status::invalid_argument(missing))
}
