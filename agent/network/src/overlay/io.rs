//! Lets containers reach the outside by IPv6.

pub(crate) mod egress_ipv6;
pub(crate) mod ipv6_route;
