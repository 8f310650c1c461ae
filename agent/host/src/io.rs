//! Reads the host's state, and calls systemd and HTTP servers. Each external system has one file.

pub mod cgroup;
pub mod firewall;
pub mod hook;
pub mod http_client;
pub mod process_memory;
pub mod system;
pub mod systemd;
