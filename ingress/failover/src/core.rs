//! The logic of the probes, as pure functions that take the time as an argument. `core/detector.rs` decides
//! which nodes are dead. `core/lease.rs` decides which node holds a floating IP. `core/ended_tasks.rs`
//! tracks ended tasks, and `core/message.rs` defines the packets.

pub mod detector;
pub mod ended_tasks;
pub mod host_liveness;
pub mod keys;
pub mod lease;
pub mod lease_status;
pub mod message;
pub mod path_fault;
pub mod probe_spec;
pub mod state_machine;
