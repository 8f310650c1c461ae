//! Runs the resolvers in containers and the server for outside clients, and reads the host's DNS settings.

pub(crate) mod certificates;
pub mod container_sockets;
pub mod host_settings;
pub(crate) mod resolvers;
pub(crate) mod zone_server;
