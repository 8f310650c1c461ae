//! The node's nftables table `skep`, and Skep's rules in the firewalls of other programs. Bans, DNS rate
//! limits and port forwarding have their own tables, in their own features.

pub mod core;
pub mod io;

pub use self::core::docker_user::{DNAT_CHAIN as MESH_FORWARD_CHAIN, TABLE as MESH_FILTER_TABLE};
