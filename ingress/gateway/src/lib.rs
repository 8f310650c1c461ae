//! The gateway is a reverse proxy that runs on every node. It uses the services' labels to route HTTP and
//! HTTPS requests. `core/labels.rs` reads the labels, `core/table.rs` finds the router for a request, and
//! `io/limits.rs` limits slow or greedy clients.
//!
//! The crate knows nothing of Docker or Raft. The node's agent sends a running gateway its complete
//! configuration. In reading order:
//! - [`feed`] defines the messages from the agent.
//! - [`core`] has the pure functions for labels, rules, middlewares and the routing table.
//! - `io` has the sockets, TLS, the proxy itself, and the process that keeps the sockets open during an
//!   upgrade.

pub mod core;
pub mod feed;
#[cfg(test)]
mod fuzz;
pub mod io;
