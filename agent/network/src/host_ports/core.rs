//! Chooses host ports, and finds conflicts.

pub mod bindings;
