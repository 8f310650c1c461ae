//! Talks to WireGuard devices. `io/kernel.rs` handles kernel devices, and `io/control_socket.rs` handles
//! user-space devices. `io/userspace_device.rs` runs a user-space device, and `io/tun.rs` connects it to the
//! kernel.

pub mod control_socket;
pub mod kernel;
pub mod tun;
pub mod userspace_device;
