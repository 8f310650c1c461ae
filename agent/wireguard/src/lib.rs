//! WireGuard devices for encrypted networks. If the kernel lacks WireGuard, each device runs in its own
//! user-space process. `agent/network/src/encryption/core/tunnel.rs` decides which peers and keys a device
//! gets.
//!
//! This crate knows nothing of nodes, networks or managers. In reading order:
//! - [`key`] generates key pairs.
//! - [`device`] compares a device's actual state with the desired state.
//! - [`kernel`] configures kernel devices.
//! - [`userspace_device`] runs one user-space device (`skep tunnel`).
//! - [`control_socket`] configures a user-space device with WireGuard's own protocol.
//! - [`event_loop`] moves the packets of a user-space device.
//! - [`tun`] connects a user-space device to the kernel.

mod core;
mod io;
pub mod key;

pub use self::core::device;
pub use io::{control_socket, event_loop, kernel, tun, userspace_device};
