//! Small helpers that several crates share. They accept connections ([`accept`]), send HTTP requests over an open connection
//! ([`http`]), format an error with its causes ([`chain`]), name the file that an operation failed on ([`FileError`]), remove
//! folders of any depth ([`remove_tree`]), and change files so that the change survives a power cut ([`disk`]).
//! This crate knows nothing about swarms.

mod accept;
mod causes;
pub mod disk;
mod file;
pub mod http;
mod tree;

pub use accept::{Listener, accept, next_connection};
pub use causes::{chain, chain_without};
pub use file::{FileContext, FileError, if_found, or_empty};
pub use tree::remove_tree;
