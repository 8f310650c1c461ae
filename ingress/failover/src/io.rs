//! The probes' thread and sockets. `io/probe_handle.rs` starts the probes, and `io/probe_loop.rs` runs them.
//! `io/priority.rs` sets the thread's priority. `io/echo.rs` checks whether the host of a silent node is
//! still up.

pub(crate) mod callbacks;
pub mod clock;
pub(crate) mod datagrams;
pub(crate) mod echo;
pub(crate) mod priority;
pub(crate) mod probe_handle;
pub(crate) mod probe_loop;
mod send_buffer;
