//! Helpers that several crates share. This crate knows nothing about swarms.
//!
//! - Files: [`disk`] and [`checksummed_file`] write files that survive a power failure. [`FileError`] names
//!   the file in an error. [`text_file`] reads the files that people save, and [`pem_text`] repairs joined certificates.
//! - Listeners: [`accept()`] accepts connections, and [`limiter`] shares a listener fairly among its clients.
//! - Async code: [`backoff`], [`blocking`], [`timer_grid`] and [`watch_channel`].
//! - Protocols: [`http`] sends requests over an open connection, and [`json_lines`] exchanges JSON messages.
//!   [`request_line`] percent-encodes request targets. [`crypto_provider`] selects the crypto library.
//! - Programs: [`hook`] runs a program that the user has configured. [`version`] has the version of this build.
//! - Text: [`chain`] formats an error with its causes, and [`time_format`] a point in time.
//!   [`socket_table`] parses the sockets in `/proc/net`, and [`mount_table`] the mounts.

mod accept;
pub mod address;
pub mod backoff;
pub mod blocking;
pub mod checksummed_file;
mod crypto;
pub mod disk;
mod error_chain;
mod file_error;
pub mod hook;
pub mod http;
pub mod json_lines;
pub mod limiter;
pub mod mount_table;
pub mod pem_text;
mod remove_tree;
pub mod request_line;
pub mod socket_table;
pub mod text_file;
pub mod time_format;
pub mod timer_grid;
pub mod version;
pub mod watch_channel;

pub use accept::{Listener, accept, listen, next_connection};
pub use crypto::crypto_provider;
pub use error_chain::{chain, chain_without};
pub use file_error::{FileContext, FileError, default_if_not_found, if_found};
pub use remove_tree::remove_tree;
