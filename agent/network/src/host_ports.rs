//! The ports that a single container on an overlay publishes on its node (`docker run -p`, `mode=host`).
//! `firewall/core/ruleset.rs` forwards their IPv4 clients.

pub(crate) mod core;
pub(crate) mod io;
