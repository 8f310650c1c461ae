//! Finds the ports on which a container listens only for IPv4.

use std::collections::BTreeSet;
use std::path::Path;

use skep_common::FileError;

use crate::core::ports::Port;
use crate::io::namespace;
use crate::io::server_sockets::read_listening;

/// Returns the subset of `ports` for which the container has an IPv4 socket, but no IPv6 socket.
///
/// # Errors
/// When the namespace cannot be entered, or its socket tables cannot be read.
pub fn ipv4_only_ports(namespace: &Path, ports: &BTreeSet<Port>) -> Result<BTreeSet<Port>, FileError> {
    namespace::run_at_path(namespace, || {
        let ipv4 = &read_listening(ports, "")? & ports;
        Ok(&ipv4 - &read_listening(&ipv4, "6")?)
    })?
}
