//! Reads, creates and repairs interfaces, addresses, routes and neighbours through rtnetlink.

pub mod dump;
pub(crate) mod endpoints;
mod neighbours;
pub mod netlink;
mod netlink_errors;
pub(crate) mod node_interfaces;
pub(crate) mod node_links;
pub(crate) mod parse;
pub(crate) mod policy_routing;
