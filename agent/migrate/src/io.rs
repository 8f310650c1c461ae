//! Reads the files of a Docker Swarm manager from disk, and probes UDP ports.

pub mod swarm_dir;
pub mod udp_probes;
