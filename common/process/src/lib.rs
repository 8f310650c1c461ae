//! What Skep's programs share. The programs are `skep` and those in [`installed`].
//!
//! - [`lifecycle`] has the first and the last steps of `main`.
//! - [`logging`] sets up the log, and [`sanitize`] keeps control characters out of it.
//! - [`installed`] finds and opens the programs that `skep` starts.
//!
//! `program_build.rs`, beside `src/`, is the build script of the programs.

pub mod installed;
pub mod lifecycle;
pub mod logging;
pub mod sanitize;
