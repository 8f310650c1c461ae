//! Calls between nodes: gRPC over mutual TLS on the managers' port. `control/manager/proto/` lists the calls
//! and who may use them.
//!
//! In reading order:
//! - Messages: [`node_status`] (a node's status), [`wire`] (all other messages), [`secret_contents`]
//!   (transfer of secrets and configs), [`chunking`] (splitting of large messages), [`task_report`] (task
//!   states), `denial` (why a caller is rejected).
//! - Connections: [`tls`] (peer identity), [`connection_gate`] (closes connections), [`address_overrides`]
//!   (new addresses of managers), [`channel`] (dialing), [`byte_stream`] (a byte stream inside a call).
//! - The node's side: [`client`] (its session, and all other calls).
//! - The manager's side: [`pending_streams`] (logs and reverse tunnels that a manager requests from nodes),
//!   and [`crate::server`].

pub mod address_overrides;
pub mod byte_stream;
pub mod channel;
pub mod chunking;
pub mod client;
pub mod connection_gate;
pub mod core;
pub(crate) mod denial;
pub mod node_status;
pub mod peer_tls;
pub mod pending_streams;
mod rate_limited;
pub mod secret_contents;
mod task_report;
pub mod tls;
pub mod wire;
