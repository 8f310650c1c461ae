//! The managers' rules for networks: published ports, floating IPs, encryption, connectivity between nodes, and DNS zones.

pub mod affinity;
pub mod allow;
pub mod encryption;
pub mod ingress;
pub mod ingress_ipv6;
pub mod ports;
pub mod probe_key;
pub mod reach;
pub mod sources;
pub mod zones;
