//! Decides how this host passes published ports on to other hosts during a move from Docker Swarm. `agent/src/passing.rs` applies it.
//!
//! - [`host`]: this host's copy of the table, and the marks of connections.
//! - [`targets`]: which hosts get the connections, given the results of tests.
//! - [`rules`]: the text of the nftables table, and the routes for replies.
//! - [`mesh`]: what changes in the data plane of a host that has moved.

pub mod host;
pub mod mesh;
pub mod rules;
pub mod table;
pub mod targets;
