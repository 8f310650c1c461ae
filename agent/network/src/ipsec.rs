//! The host's IPsec policies. The fast path bypasses them, so it is off while one covers another node.

pub(crate) mod core;
pub(crate) mod io;
