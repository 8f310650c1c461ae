//! Pure functions for WireGuard devices. `core/device.rs` computes changes, and `core/uapi.rs` encodes them
//! for a user-space device. `core/split.rs` and `core/merge.rs` implement the offloads of a TUN device.

pub mod device;
#[cfg(test)]
pub mod fixtures;
pub mod merge;
pub mod packet;
pub mod split;
pub mod uapi;
pub mod virtio;
