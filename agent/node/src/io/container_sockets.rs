//! Reads a container's TCP sockets from procfs, through one of its processes.
//! `agent/network/src/core/proc_net_tcp.rs` decides which sockets count as listening ports or open
//! connections.

use std::io;

use skep_common::default_if_not_found;
use skep_network::core::proc_net_tcp::{Sockets, parse};

/// The sockets in the network namespace of the process.
///
/// # Errors
/// When the tables cannot be read: the process is gone.
pub async fn read_for_process(pid: i64) -> io::Result<Sockets> {
    let tcp = tokio::fs::read_to_string(format!("/proc/{pid}/net/tcp")).await?;
    // `net/tcp6` does not exist if the kernel has no IPv6.
    let tcp6 = default_if_not_found(tokio::fs::read_to_string(format!("/proc/{pid}/net/tcp6")).await)?;
    Ok(parse(&tcp, &tcp6))
}
