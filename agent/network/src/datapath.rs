//! Combines the entries of all features into the tables of the eBPF data plane, and writes them to the
//! kernel.

pub(crate) mod core;
pub(crate) mod io;
