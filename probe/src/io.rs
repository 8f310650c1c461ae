//! The probes' thread and sockets. `io/socket.rs` starts them and has the default port, `io/thread.rs` runs them, `io/priority.rs`
//! sets the thread's priority, `io/knock.rs` asks a silent node's kernel whether it runs.

pub mod clock;
pub mod datagrams;
pub mod knock;
pub mod priority;
mod send_buffer;
pub mod sink;
pub mod socket;
pub mod thread;
