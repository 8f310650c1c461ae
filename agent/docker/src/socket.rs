//! `skep docker-socket`: changes the Docker Engine's configuration, so that Skep can take over
//! `/var/run/docker.sock`.

mod daemon_json;
mod daemon_settings;
pub mod dockerd_unit;
mod drop_in;
pub mod listen_addresses;
pub mod live_restore;
pub mod live_restore_switch;
pub mod preconditions;
pub mod restart;
pub mod restart_lock;
pub mod standalone_containers;
pub mod takeover;
