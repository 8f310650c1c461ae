//! The API's connections. `io/engine.rs` connects to the node's Docker Engine and sets the timeouts.
//! `io/backlog.rs` and `io/linger.rs` handle connections from clients.

pub(crate) mod backlog;
pub(crate) mod engine;
pub(crate) mod linger;
