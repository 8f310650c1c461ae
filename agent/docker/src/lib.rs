//! The node's interface to its Docker Engine.
//!
//! - [`engine`] is the client: it pulls images, and manages containers, local networks and volumes.
//! - [`logins`] reads registry logins, and [`pulled_images`] records the images that Skep may remove.
//! - [`task_files`] and [`gateway_files`] prepare the files that containers mount.
//! - [`socket`] moves the Engine's socket, so that plain `docker` commands reach Skep.
//! - `swarm_mode_cleanup` removes what Docker's own Swarm mode leaves on a host.
//! - [`core`] has the pure parts.

pub mod core;
pub mod engine;
pub mod gateway_files;
pub mod logins;
pub mod pulled_images;
pub mod socket;
mod swarm_mode_cleanup;
pub mod task_files;
