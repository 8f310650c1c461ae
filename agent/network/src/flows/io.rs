//! Reads and cleans the flow tables, and reads the packet reports of the eBPF programs.

pub(crate) mod cleanup;
pub(crate) mod monitor;
pub(crate) mod recorder;
