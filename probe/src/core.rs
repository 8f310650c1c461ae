//! The probes' decisions, as pure functions: `core/judge.rs` says which nodes are dead, `core/lease.rs` who holds an ingress address,
//! `core/withdrawn.rs` which tasks have ended, and `core/message.rs` has the packets.
//!
//! Time is an argument.

pub mod held;
pub mod hosts;
pub mod judge;
pub mod keys;
pub mod lease;
pub mod message;
pub mod node;
pub mod trouble;
pub mod watched;
pub mod withdrawn;
