//! Overlay networks: their endpoints and virtual IPs, and their containers' IPv6 path to the outside.

pub(crate) mod core;
pub(crate) mod io;
