//! Binds the host ports, and proxies their IPv6 clients.

pub(crate) mod ipv6_proxy;
pub(crate) mod ipv6_servers;
pub(crate) mod reservation;
