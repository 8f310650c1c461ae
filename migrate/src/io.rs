//! File access: reads the folder of a Docker Swarm manager.

pub mod folder;
