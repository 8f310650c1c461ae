//! The node's interfaces: Skep's own devices, the veths of containers, and the host's uplinks.

pub mod core;
pub mod io;
