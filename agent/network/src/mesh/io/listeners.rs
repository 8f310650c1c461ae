//! Finds the ports on which a container listens only for IPv4.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use skep_common::{FileContext, FileError, default_if_not_found};

use crate::core::ports::{Port, protocol_name};
use crate::core::proc_net_tcp::server_ports;
use crate::io::namespace;

/// Returns the subset of `ports` for which the container has an IPv4 socket, but no IPv6 socket.
///
/// # Errors
/// When the namespace cannot be entered, or its socket tables cannot be read.
pub fn ipv4_only_ports(namespace: &Path, ports: &BTreeSet<Port>) -> Result<BTreeSet<Port>, FileError> {
    let read = |table: &str| {
        let path = Path::new("/proc/thread-self/net").join(table);
        // A kernel without IPv6 has no tables for it.
        let text = default_if_not_found(fs::read_to_string(&path)).on_file("read", &path)?;
        Ok::<_, FileError>(server_ports(&text))
    };
    namespace::run_at_path(namespace, || {
        let mut found = BTreeSet::new();
        for protocol in BTreeSet::from_iter(ports.iter().map(|port| port.protocol)) {
            let table = protocol_name(protocol);
            let mut numbers = read(table)?;
            numbers.retain(|&number| ports.contains(&Port { protocol, number }));
            if !numbers.is_empty() {
                let ipv6 = read(&format!("{table}6"))?;
                found.extend(numbers.difference(&ipv6).map(|&number| Port { protocol, number }));
            }
        }
        Ok(found)
    })?
}
