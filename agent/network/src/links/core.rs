//! Describes the interfaces, computes the MTU, and finds the uplinks.

pub mod interfaces;
pub(crate) mod policy_routing;
pub(crate) mod uplinks;
