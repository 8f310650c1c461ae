//! Fuzzes the code that reads what others send. A crate describes a [`Target`] in its own tests, so nothing
//! has to become public. `docs/contributing/testing.md` lists the targets and the commands.
//!
//! - `target.rs` turns a seed into inputs, and reports failures.
//! - `corpus.rs` reads the inputs that are kept in `corpus/`.
//! - `mutate.rs` changes inputs, and knows the structure of text, JSON and protobuf.
//! - `worker.rs` runs the inputs on a thread, and notices panics, hangs and too much memory (`memory.rs`).
//! - `coverage.rs` tells which inputs reach new code, if the build is instrumented.

mod corpus;
mod coverage;
mod memory;
mod mutate;
mod target;
mod worker;

pub use mutate::Format;
pub use target::Target;
pub use worker::{Run, reach};
