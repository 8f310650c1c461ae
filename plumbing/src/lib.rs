//! Three things that several crates do, each written once: accepting connections ([`accept`]), sending HTTP requests over an open
//! connection ([`http`]), and writing an error with its causes ([`chain`]). This crate knows nothing about swarms.

mod accept;
mod causes;
pub mod http;

pub use accept::{Listener, accept, next_connection};
pub use causes::{chain, chain_without};
