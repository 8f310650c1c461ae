//! Forwards published ports to other hosts during a migration from Docker Swarm.

pub mod core;
pub mod io;
