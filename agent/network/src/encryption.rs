//! Encrypted networks. Their VXLAN packets pass through a network namespace whose only exit is WireGuard.

pub mod core;
pub(crate) mod io;
