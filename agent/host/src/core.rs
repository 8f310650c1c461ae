//! Pure functions about the host: its addresses, disk space, cgroups, firewall rules and systemd units. Also
//! encodes metrics for Prometheus.

pub mod address;
pub mod cgroup;
pub mod disk_space;
pub mod dockerd;
pub mod iptables;
pub mod nat_addresses;
pub mod nft;
pub mod node_addresses;
pub mod prometheus;
pub mod unit_environment;
