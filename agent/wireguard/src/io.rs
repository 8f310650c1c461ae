//! Talks to WireGuard devices. `io/kernel.rs` handles kernel devices, and `io/control_socket.rs` handles
//! user-space devices. The other files are the user-space device itself; start at `io/event_loop.rs`.

mod control_server;
pub mod control_socket;
pub mod event_loop;
pub mod kernel;
mod sessions;
pub mod tun;
mod udp;
pub mod userspace_device;
