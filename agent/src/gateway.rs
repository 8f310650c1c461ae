//! This node's part in the gateway: gives its container the program, and tells it the routes, tasks and certificates. What the gateway
//! does with them: the crate `ingress/`; which networks the gateway's container is on: `swarm/src/core/gateway.rs`.
//!
//! The container has no access to Docker or to this node's files. It gets all it needs through one socket.

pub mod core;
pub mod io;

pub use io::files::GatewayFiles;
