//! Pure functions for WireGuard devices. `core/device.rs` computes changes, and `core/uapi.rs` encodes them
//! for a user-space device.

pub mod device;
pub mod uapi;
