//! The gateway is a reverse proxy that runs on every node. It uses the services' labels to route HTTP and
//! HTTPS requests. [`skep_routing`] reads the labels and finds the router for a request, and `io/limits.rs`
//! limits slow or greedy clients.
//!
//! The crate knows nothing of Docker or Raft. The node's agent sends a running gateway its complete
//! configuration ([`skep_routing::feed`]). In reading order:
//! - `core` has the pure functions that check, rewrite and balance requests.
//! - [`io`] has the sockets, TLS, the proxy itself, and the process that keeps the sockets open during an
//!   upgrade.
//!
//! # Invariants
//!
//! - While the agent is down, the gateway serves the last configuration that it received.
//! - The listening sockets stay open while a worker is replaced.
//! - A frozen worker is killed only after its successor is ready.
//! - A client's `X-Forwarded-For` reaches a task only if the client is a trusted proxy.
//! - A request with an ambiguous length never reaches a task.

mod core;
#[cfg(test)]
mod fuzz;
pub mod io;
