//! Chooses host ports, and finds conflicts.

pub(crate) mod bindings;
