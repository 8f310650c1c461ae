//! The probes' thread and sockets. `io/socket.rs` starts the probes, and `io/thread.rs` runs them.
//! `io/priority.rs` sets the thread's priority. `io/echo.rs` checks whether the host of a silent node is
//! still up.

pub mod clock;
pub mod datagrams;
pub mod echo;
pub mod priority;
mod send_buffer;
pub mod sink;
pub mod socket;
pub mod thread;
