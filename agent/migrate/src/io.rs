//! Reads the files of a Docker Swarm manager from disk.

pub mod swarm_dir;
