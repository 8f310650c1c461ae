//! The probes' thread and sockets. `io/socket.rs` starts the probes, and `io/thread.rs` runs them.
//! `io/priority.rs` sets the thread's priority. `io/echo.rs` checks whether the host of a silent node is
//! still up.

pub mod clock;
pub(crate) mod datagrams;
pub(crate) mod echo;
pub(crate) mod priority;
mod send_buffer;
pub(crate) mod sink;
pub(crate) mod socket;
pub(crate) mod thread;
