//! Processes directory contents in child processes. Containers and other nodes control that input, so a crash
//! or memory exhaustion must not affect the caller.
//!
//! A worker's standard input is a socket for requests and responses, one line of JSON each. Its standard
//! output is a socket for the stream to the other node. The parent relays that stream, so the worker has no
//! TLS keys. A worker stops when the parent closes the first socket or dies.

mod channel;
mod client;
mod process;
mod protocol;
mod server;

pub use channel::{Channel, serve};
pub use client::{Launcher, Replicator, Sender};
pub use process::Process;
pub use protocol::Response;
pub use server::serve_transfer;
