//! Small helpers that several crates share. They accept connections ([`accept`]), send HTTP requests over an open connection
//! ([`http`]), and format an error with its causes ([`chain`]). This crate knows nothing about swarms.

mod accept;
mod causes;
pub mod http;

pub use accept::{Listener, accept, next_connection};
pub use causes::{chain, chain_without};
