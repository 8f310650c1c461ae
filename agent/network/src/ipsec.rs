//! The host's IPsec policies. The fast path bypasses them, so it is off while one covers another node. An
//! inbound policy also makes the clients of the routing mesh pass the firewall.

pub(crate) mod core;
pub(crate) mod io;
