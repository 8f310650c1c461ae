//! Manages a node's membership in a swarm. `init.rs` creates a swarm, `join.rs` joins one, and `promote.rs`
//! promotes and demotes the node. `force_new_cluster.rs` and `restore.rs` recover a swarm. `start.rs` starts
//! and stops all parts of a manager.
//!
//! A state directory holds `node.json` ([`files::MemberInfo`]), the identity (`node.crt`, `root.crt`) and,
//! for a manager, `raft/`. A marker file exists while the node creates, joins or leaves a swarm
//! ([`integrity`]).

pub mod autolock;
pub mod bootstrap_calls;
pub mod error;
pub mod files;
pub mod force_new_cluster;
pub mod init;
pub mod integrity;
pub mod join;
pub mod membership_step;
pub mod promote;
pub mod restore;
pub mod retained_store;
pub mod start;

#[cfg(test)]
mod tests;
