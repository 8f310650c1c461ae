//! Reads the host's state, and calls systemd. Each external system has one file.

pub mod cgroup;
pub mod containerd;
pub mod dockerd;
pub mod firewall;
pub mod process_memory;
pub mod process_stat;
pub mod system;
pub mod systemd;
