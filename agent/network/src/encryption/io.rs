//! Maintains the WireGuard devices, and stores this node's keys.

pub(crate) mod devices;
pub(crate) mod key_file;
pub(crate) mod links;
pub(crate) mod tunnel;
