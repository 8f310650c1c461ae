//! Talks to WireGuard devices. `io/kernel.rs` handles kernel devices, and `io/control.rs` handles user-space
//! devices. `io/process.rs` runs a user-space device, and `io/tun.rs` connects it to the kernel.

pub mod control;
pub mod kernel;
pub mod process;
pub mod tun;
