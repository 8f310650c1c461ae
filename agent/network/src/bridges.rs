//! The host's bridges. Containers reach their host through `docker_gwbridge`, and cannot reach Docker's other
//! bridges.

pub(crate) mod core;
pub(crate) mod io;
