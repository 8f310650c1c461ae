//! Loads the eBPF programs, and writes their maps.

pub(crate) mod maps;
mod older_connections;
pub(crate) mod queries;
pub(crate) mod task_devices;
