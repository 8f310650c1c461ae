//! Pure functions that turn a Docker Swarm manager's files into Skep's state, and into a migration plan for
//! users.

pub(crate) mod availability;
pub(crate) mod baseline;
mod capacity;
pub(crate) mod decrypt;
pub(crate) mod docker_tasks;
pub(crate) mod downtime;
pub(crate) mod firewall;
pub(crate) mod forwarded_ports;
pub(crate) mod import;
pub(crate) mod inventory;
pub(crate) mod loss_notes;
pub(crate) mod multi_host_steps;
pub mod network_differences;
pub(crate) mod plan_output;
pub(crate) mod protobuf;
pub(crate) mod prune_protection;
pub(crate) mod service_groups;
pub(crate) mod service_requirements;
pub(crate) mod service_routing;
pub(crate) mod swarmkit;
pub(crate) mod swarmkit_store;
pub(crate) mod translate;
pub(crate) mod tunnel_ports;
pub(crate) mod ufw;
pub(crate) mod undo;
pub(crate) mod unfinished_updates;
mod wal;
