//! Reserves and routes the published ports, gives tasks their IPv6 addresses, and announces displaced flows.

pub(crate) mod flow_announcer;
pub(crate) mod ipv6;
pub(crate) mod ipv6_address;
pub(crate) mod listeners;
pub(crate) mod port_reservation;
pub(crate) mod routes;
pub(crate) mod wrong_ports;
