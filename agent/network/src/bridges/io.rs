//! Creates `docker_gwbridge` and Skep's port on it, and routes the addresses of containers through that port.

pub(crate) mod aliases;
pub(crate) mod interfaces;
pub(crate) mod outage;
