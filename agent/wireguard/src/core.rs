//! Pure functions for WireGuard devices. `core/device.rs` computes changes, and `core/text.rs` encodes them for a user-space device.

pub mod device;
pub mod text;
