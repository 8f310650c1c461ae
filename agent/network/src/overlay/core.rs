//! Chooses the tasks behind each virtual IP, and builds the data plane entries of overlay networks.

pub(crate) mod backends;
pub(crate) mod entries;
pub(crate) mod router_containers;
