//! The names that containers resolve, and the swarm's zones for outside clients. The DNS servers themselves
//! are in the crate `skep-dns`.

pub mod core;
pub mod io;
