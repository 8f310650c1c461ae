//! The gateway: takes HTTP and HTTPS requests on every node and passes them to the tasks of services, as their labels say.
//! `core/labels.rs` reads the labels, `core/table.rs` finds the router for a request, and `io/limits.rs` limits slow or greedy
//! clients.
//!
//! The crate knows nothing of Docker or Raft: the node's agent tells a running gateway all it has to know ([`feed`]). In
//! reading order:
//! - [`feed`]: what the agent tells;
//! - [`core`]: pure functions: labels, rules, middlewares, and the table made of them;
//! - `io`: sockets, TLS, the proxy itself, and the process that keeps the sockets while another takes over.

pub mod core;
pub mod feed;
pub mod io;
