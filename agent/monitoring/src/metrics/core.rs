//! Pure functions that define the metrics with their names, labels and help texts, and decide who may read them.

pub mod cadvisor;
pub mod exporter;
pub mod node;
pub mod readers;
pub mod swarm;
pub mod usage;
