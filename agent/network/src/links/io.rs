//! Reads, creates and repairs interfaces, addresses and routes through rtnetlink.

pub(crate) mod endpoints;
pub mod netlink;
pub(crate) mod node_interfaces;
pub(crate) mod node_links;
pub(crate) mod parse;
pub(crate) mod policy_routing;
