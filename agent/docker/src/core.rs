//! Pure functions and types about containers (their state, databases, logs, secrets and configs), pulled images, Docker's network driver
//! protocol, the supported releases of the Engine, and the IPsec entries of its Swarm mode.

pub mod autostart;
pub mod container;
pub(crate) mod databases;
pub mod driver_protocol;
pub mod engine_version;
pub mod image_ledger;
pub(crate) mod log_rotation;
pub mod running_container;
pub mod secret_files;
pub(crate) mod shell_script;
pub mod slot_paths;
pub(crate) mod swarm_ipsec;
pub mod userns_remap;
