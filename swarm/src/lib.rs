//! The swarm as data, and the pure functions that decide on it. This crate knows no Raft, no RPC, no clock and no file.
//!
//! - [`model`]: what is stored and what is sent; owns every persisted type.
//! - [`core`]: pure functions over the model: apply, orchestrate, schedule, assign.

pub mod core;
pub mod model;
