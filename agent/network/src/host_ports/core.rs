//! Chooses host ports, finds conflicts, and builds the firewall rules for IPv6 clients.

pub(crate) mod bindings;
pub(crate) mod client_addresses;
pub(crate) mod docker_settings;
pub(crate) mod ipv6;
