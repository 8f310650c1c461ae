//! Finds the ports on which a container listens only for IPv4.

use std::collections::BTreeSet;
use std::path::Path;

use skep_common::FileError;

use crate::core::ports::{Port, protocol_name};
use crate::io::namespace;
use crate::io::server_sockets::read_server_ports;

/// Returns the subset of `ports` for which the container has an IPv4 socket, but no IPv6 socket.
///
/// # Errors
/// When the namespace cannot be entered, or its socket tables cannot be read.
pub fn ipv4_only_ports(namespace: &Path, ports: &BTreeSet<Port>) -> Result<BTreeSet<Port>, FileError> {
    namespace::run_at_path(namespace, || {
        let mut found = BTreeSet::new();
        for protocol in BTreeSet::from_iter(ports.iter().map(|port| port.protocol)) {
            let table = protocol_name(protocol);
            let mut numbers = read_server_ports(table)?;
            numbers.retain(|&number| ports.contains(&Port { protocol, number }));
            if !numbers.is_empty() {
                let ipv6 = read_server_ports(&format!("{table}6"))?;
                found.extend(numbers.difference(&ipv6).map(|&number| Port { protocol, number }));
            }
        }
        Ok(found)
    })?
}
