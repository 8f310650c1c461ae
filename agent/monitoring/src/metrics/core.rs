//! Pure functions that define the metrics with their names, labels and help texts, and decide who may read
//! them.

pub mod access;
pub mod cadvisor;
pub mod node;
pub mod node_exporter;
pub mod swarm;
pub mod usage;
