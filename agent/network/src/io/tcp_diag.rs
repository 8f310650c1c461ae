//! Queries the kernel for the TCP connections in a container's network namespace. See `core/tcp_diag.rs`.

use std::io;
use std::path::Path;

use skep_common::{FileContext, FileError};

use super::namespace::run_at_path;
use super::netlink_socket;
use crate::core::tcp_diag::{Connection, Dump, request};

/// Returns the open incoming connections in a network namespace.
///
/// # Errors
/// The namespace is gone, or the kernel lacks `CONFIG_INET_TCP_DIAG`.
pub fn connections(namespace: &Path) -> Result<Vec<Connection>, FileError> {
    run_at_path(namespace, dump)?.on_file("list the TCP connections of", namespace)
}

fn dump() -> io::Result<Vec<Connection>> {
    let socket = netlink_socket::open(libc::NETLINK_SOCK_DIAG)?;
    let mut dump = Dump::default();
    for family in [libc::AF_INET, libc::AF_INET6] {
        netlink_socket::exchange(&socket, &request(family as u8), |datagram| dump.add(datagram))?;
    }
    Ok(dump.connections())
}
