//! Pure functions that turn a Docker Swarm manager's files into Skep's state, and into a migration plan for
//! users. `export` turns a running stack into a stack file.

pub mod baseline;
pub mod decrypt;
pub mod downtime;
pub mod export;
pub mod firewall;
pub mod forwarded_ports;
pub mod groups;
pub mod import;
pub mod inventory;
mod network_differences;
pub mod notes;
pub mod plan;
pub(crate) mod protobuf;
pub mod prune_protection;
pub mod requirements;
pub mod serving;
pub mod steps;
pub mod store;
pub mod swarmkit;
pub mod translate;
pub mod undo;
mod wal;
