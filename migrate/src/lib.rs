//! Translates the files of a Docker Swarm manager into Skep's state. The commands are in `agent/src/cli/migrate.rs`.
//!
//! In reading order:
//! - [`io::folder`] reads the files.
//! - [`core::store`] decrypts them, and replays the log on top of the newest snapshot.
//! - [`core::old`] reads swarmkit's objects.
//! - [`core::translate`] builds Skep's state with the same commands that the API would propose.
//! - [`core::plan`] describes the migration for users.
//! - [`core::pause`] estimates how long services do not answer.
//! - [`core::back`] compares Skep's state with a Docker swarm, for `skep migrate undo`.
//! - [`core::export`] writes a stack file from what runs, for `skep stack export`.

pub mod core;
pub mod io;

#[cfg(test)]
mod tests;
