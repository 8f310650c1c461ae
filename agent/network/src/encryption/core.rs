//! Decides the keys, peers and MTU of the WireGuard devices.

pub mod tunnel;
