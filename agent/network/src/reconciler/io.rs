//! The reconciler's loop (`runner.rs`), and the connection of each step to its feature (`steps.rs`).

pub(crate) mod channels;
pub(crate) mod node;
pub(crate) mod runner;
pub(crate) mod steps;
pub(crate) mod values;
