//! Docker's network driver, which connects containers to overlay networks. Also manages the local Docker
//! network of each swarm network.

pub(crate) mod core;
pub(crate) mod io;
