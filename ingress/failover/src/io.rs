//! The probes' thread and sockets. `io/probe_handle.rs` starts the probes, and `io/probe_loop.rs` runs them.
//! `io/thread_priority.rs` sets the thread's priority. `io/echo.rs` checks whether the host of a silent node
//! is still up, and `io/task_echo.rs` whether its tasks are.

pub(crate) mod callbacks;
pub mod clock;
pub(crate) mod echo;
pub(crate) mod probe_handle;
pub(crate) mod probe_loop;
mod send_buffer;
pub mod task_echo;
pub(crate) mod thread_priority;
mod timer;
pub(crate) mod udp_socket;
