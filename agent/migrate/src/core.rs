//! Pure functions that turn a Docker Swarm manager's files into Skep's state, and into a migration plan for users. `export` turns a running
//! stack into a stack file.

pub mod back;
pub mod baseline;
mod container_view;
pub mod export;
pub mod firewall;
pub mod groups;
pub mod holds;
pub mod import;
pub mod inventory;
pub mod needs;
pub mod notes;
pub mod old;
pub mod passing;
pub mod pause;
pub mod plan;
pub mod seal;
pub mod served;
pub mod steps;
pub mod store;
pub mod translate;
mod wal;
pub(crate) mod wire;
