//! Pure functions and types about containers: their state, their secrets and configs, and Docker's network
//! driver protocol.

pub mod autostart;
pub mod container;
pub mod driver_protocol;
pub mod secret_files;
pub mod userns_remap;
