//! Builds the data plane entries and the firewall rules of published ports.

pub(crate) mod entries;
pub(crate) mod ipv6;
pub(crate) mod ipv6_hairpin;
pub(crate) mod source_port_remap;
pub(crate) mod source_ports;
pub(crate) mod wrong_ports;
