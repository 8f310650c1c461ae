//! WireGuard devices for encrypted networks. They are kernel devices, or one process per device if the kernel lacks WireGuard. See
//! `agent/src/network/core/tunnel.rs` for which peers and keys a device gets.
//!
//! In reading order:
//! - [`key`]: key pairs;
//! - [`device`]: what a device should be, what it is, and the difference;
//! - [`kernel`]: devices of the kernel;
//! - [`process`]: `skep tunnel`, one device in user space;
//! - [`control`]: talking to it, in WireGuard's own configuration protocol;
//! - [`tun`]: the kernel's side of such a device.
//!
//! Nothing here knows of nodes, networks or managers.

mod core;
mod io;
pub mod key;

pub use crate::core::device;
pub use crate::io::{control, kernel, process, tun};
