//! The managers' rules for the replication of volumes, and for fail-over. The leader decides which copies exist (`plan.rs`). The
//! two nodes of a copy then work by themselves (`agent/src/replication/`), and report how old the copy is.
//!
//! A *fail-over* is a move whose data comes from the copy, because the source is down (`failover.rs`). A person starts it, or the
//! leader does when the source's lease is revoked (`lease.rs`).

pub mod failover;
pub mod items;
pub mod labels;
pub mod lease;
pub mod plan;
pub mod policy;
