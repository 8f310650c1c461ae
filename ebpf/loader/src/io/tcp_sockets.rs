//! Reads the TCP sockets of a network namespace.

use std::{fs, io};

use skep_common::{FileContext, FileError};

use crate::core::open_connections::{OpenConnection, parse};

const IPV4_TABLE: &str = "/proc/thread-self/net/tcp";
const IPV6_TABLE: &str = "/proc/thread-self/net/tcp6";

/// Lists the open connections in the calling thread's network namespace.
///
/// # Errors
/// When the kernel's tables cannot be read.
pub fn open_connections() -> Result<Vec<OpenConnection>, FileError> {
    let mut table = fs::read_to_string(IPV4_TABLE).on_file("read", IPV4_TABLE)?;
    match fs::read_to_string(IPV6_TABLE) {
        // The kernel has no IPv6.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        read => table.push_str(&read.on_file("read", IPV6_TABLE)?),
    }
    Ok(parse(&table))
}
