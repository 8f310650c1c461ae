//! Manages a node's membership in a swarm. `init.rs` creates a swarm, `join.rs` joins one, and `promote.rs` promotes and demotes the
//! node. `alone.rs` and `restore.rs` recover a swarm. `start.rs` starts and stops all parts of a manager.
//!
//! A state directory holds `node.json` ([`files::MemberInfo`]), the identity (`node.crt`, `root.crt`) and, for a manager, `raft/`. A marker
//! file exists while the node creates, joins or leaves a swarm ([`whole`]).

pub mod alone;
pub mod error;
pub mod files;
pub mod first_calls;
pub mod init;
pub mod join;
pub mod kept;
pub mod lock;
pub mod promote;
pub mod restore;
pub mod start;
pub mod step;
pub mod whole;

#[cfg(test)]
mod tests;
