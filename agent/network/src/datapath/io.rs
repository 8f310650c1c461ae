//! Loads the eBPF programs, and writes their maps.

pub(crate) mod maps;
pub(crate) mod queries;
