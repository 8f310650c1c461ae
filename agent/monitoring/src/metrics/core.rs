//! Pure functions that define the metrics with their names, labels and help texts, and decide who may read
//! them.

pub mod access_and_targets;
pub mod cadvisor;
pub mod node;
pub mod node_exporter;
pub mod service_usage;
pub mod swarm;
