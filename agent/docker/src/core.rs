//! Pure functions and types about containers (their state, secrets and configs), Docker's network driver
//! protocol, and the supported releases of the Engine.

pub mod autostart;
pub mod container;
pub mod driver_protocol;
pub mod engine_version;
pub mod secret_files;
pub mod userns_remap;
