//! Binds the host ports, and proxies the clients that the firewall does not forward.

pub(crate) mod ipv6_servers;
pub(crate) mod proxy;
pub(crate) mod reservation;
