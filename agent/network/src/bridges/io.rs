//! Routes the addresses of containers on `docker_gwbridge` to the data plane.

pub(crate) mod aliases;
