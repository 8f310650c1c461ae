//! Builds the names, the firewall rules for DNS queries, and a container's `/etc/resolv.conf`.

pub mod container_table;
pub(crate) mod own_addresses;
pub(crate) mod rate_limit;
pub(crate) mod redirect;
pub mod resolv_conf;
pub(crate) mod zones;
