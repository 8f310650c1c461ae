//! Lists the listening sockets of a network namespace.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use skep_common::socket_table::Socket;
use skep_common::{FileContext, FileError, default_if_not_found};
use skep_host::error_format::chain;

use crate::core::ports::{Port, protocol_name};
use crate::core::proc_net_tcp::{exposed_ports, servers};
use crate::io::{namespace, tcp_diag};

/// Reads the servers in a socket table of the calling thread's namespace, such as `tcp6`.
///
/// # Errors
/// When the table cannot be read.
pub fn read_servers(table: &str) -> Result<Vec<Socket>, FileError> {
    // A TCP table in /proc takes milliseconds, because the kernel searches the connections of all namespaces.
    let listed = match table {
        "tcp" => Some(tcp_diag::listeners(libc::AF_INET)),
        "tcp6" => Some(tcp_diag::listeners(libc::AF_INET6)),
        _ => None,
    };
    match listed {
        Some(Ok(sockets)) => return Ok(sockets),
        Some(Err(error)) => tracing::debug!(error = %chain(&error), "cannot list sockets through sock_diag"),
        None => {}
    }
    let path = Path::new("/proc/thread-self/net").join(table);
    // A kernel without IPv6 has no tables for it.
    let text = default_if_not_found(fs::read_to_string(&path)).on_file("read", &path)?;
    Ok(servers(&text))
}

/// Like [`read_servers`], but returns the ports that accept clients from outside the namespace.
///
/// # Errors
/// When the table cannot be read.
fn read_server_ports(table: &str) -> Result<BTreeSet<u16>, FileError> {
    Ok(exposed_ports(&read_servers(table)?))
}

/// Returns all ports that accept clients from outside the calling thread's namespace, for the protocols of
/// `ports`. `family` is the suffix of the socket tables: "" for IPv4, or "6".
///
/// # Errors
/// When a table cannot be read.
pub fn read_listening(ports: &BTreeSet<Port>, family: &str) -> Result<BTreeSet<Port>, FileError> {
    let mut listening = BTreeSet::new();
    for protocol in BTreeSet::from_iter(ports.iter().map(|port| port.protocol)) {
        let numbers = read_server_ports(&format!("{}{family}", protocol_name(protocol)))?;
        listening.extend(numbers.into_iter().map(|number| Port { protocol, number }));
    }
    Ok(listening)
}

/// Returns the TCP ports that accept clients from outside the namespace, in either family.
///
/// # Errors
/// When the namespace is gone.
pub fn tcp_ports(namespace: &Path) -> Result<BTreeSet<u16>, FileError> {
    namespace::run_at_path(namespace, || {
        Ok(&read_server_ports("tcp")? | &read_server_ports("tcp6")?)
    })?
}
