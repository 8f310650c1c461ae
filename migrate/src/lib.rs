//! Reads the files of a manager of Docker Swarm, and translates that swarm into Skep's state. The commands:
//! `agent/src/cli/migrate.rs`.
//!
//! In reading order:
//! - [`io::folder`] reads the files.
//! - [`core::store`] opens them, and replays the log on top of the newest snapshot.
//! - [`core::old`] reads swarmkit's objects.
//! - [`core::translate`] builds Skep's state by the commands that the API would propose.
//! - [`core::plan`] describes the migration for users.

pub mod core;
pub mod io;

#[cfg(test)]
mod tests;
