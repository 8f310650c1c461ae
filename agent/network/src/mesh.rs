//! The routing mesh: the ports that every node serves for a service, for IPv4 and IPv6 clients.

pub(crate) mod core;
pub(crate) mod io;
