//! Pure functions that build the configuration for this node's gateway and sum its counters.

pub(crate) mod config;
pub(crate) mod internal_networks;
pub mod stats;
