//! The managers' rules for networks: published ports, encryption, connectivity between nodes, network policy,
//! and DNS zones.

pub(crate) mod address_port_conflicts;
pub mod allow_list;
pub(crate) mod client_affinity;
pub mod connectivity;
pub mod container_routers;
pub mod default_egress;
pub mod deny_list;
pub mod direct_paths;
pub mod dns_zones;
pub mod dynamic_ports;
pub mod encryption;
pub mod ingress_ipv6;
pub mod interface_names;
pub mod policy;
pub mod port_limit;
pub mod probe_key;
pub mod unmatched_peers;
