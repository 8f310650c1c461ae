//! Helpers that several crates share. This crate knows nothing about swarms.
//!
//! - Files: [`disk`] and [`checked_file`] write files that survive a power failure. [`FileError`] names the file in an error.
//! - Listeners: [`accept()`] accepts connections, and [`limiter`] shares a listener fairly among its clients.
//! - Async code: [`backoff`], [`blocking`] and [`publish`].
//! - [`chain`] formats an error with its causes, and [`http`] sends requests over an open connection.

mod accept;
pub mod backoff;
pub mod blocking;
mod causes;
pub mod checked_file;
pub mod disk;
mod file;
pub mod http;
pub mod json_lines;
pub mod limiter;
pub mod publish;
mod tree;

pub use accept::{Listener, accept, next_connection};
pub use causes::{chain, chain_without};
pub use file::{FileContext, FileError, default_if_not_found, if_found};
pub use tree::remove_tree;
