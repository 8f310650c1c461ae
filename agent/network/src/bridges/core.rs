//! Chooses the addresses of containers on `docker_gwbridge`, and the bridges that containers may reach.

pub(crate) mod gwbridge;
