//! Chooses each node's address, builds the input of the probes, and interprets their results.

pub(crate) mod confirmed_addresses;
pub mod ended_tasks;
pub(crate) mod health;
pub mod peer_addresses;
pub(crate) mod probes;
pub mod task_echo;
