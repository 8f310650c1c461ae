//! `skep docker-socket`: changes the Docker Engine's configuration, so that Skep can take over `/var/run/docker.sock`.

pub mod hosts;
pub mod live_restore;
pub mod switch;
