//! Supplies the gateway's container on this node with its program, routes, tasks and certificates. The
//! gateway itself is in `ingress/gateway/`. `control/orchestrator/src/gateway.rs` decides which networks the
//! container joins.
//!
//! The container has no access to Docker or to this node's files. It gets all it needs through one socket.

pub mod core;
pub(crate) mod io;
