//! Migrates a Docker swarm to Skep (`skep migrate`), and back.
//!
//! - [`io`] reads the files of a Docker Swarm manager.
//! - [`core`] decrypts them, translates swarmkit's objects into Skep's state, and plans the steps. It also
//!   exports stack files.
//! - [`engine`] carries out the steps, on one host or on several.
//! - [`port_forwarding`] forwards published ports between the two swarms, so that every host serves every
//!   port during the migration.

pub mod core;
pub mod engine;
mod io;
pub mod port_forwarding;

#[cfg(test)]
mod tests;
