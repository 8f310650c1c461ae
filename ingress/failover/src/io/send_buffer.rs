//! Enlarges the send buffer of the probes' sockets, so that datagrams to dead nodes cannot fill it.
//!
//! If a neighbour does not respond to ARP, the kernel queues datagrams to it for 3 s and counts them against
//! the socket's send buffer. The probes for nine dead nodes fill the default buffer, which then blocks the
//! probes for live nodes too.

use std::io;
use std::os::fd::AsFd;

use nix::errno::Errno;
use nix::sys::socket::{setsockopt, sockopt};

/// The buffer size in bytes, which the kernel doubles. It is enough for more than 1,000 dead nodes. Memory is
/// used only while datagrams are queued.
const SIZE: usize = 8 << 20;

/// Enlarges the socket's send buffer. Without `CAP_NET_ADMIN`, the size is capped at `net.core.wmem_max`.
pub fn enlarge(socket: &impl AsFd) -> io::Result<()> {
    match setsockopt(socket, sockopt::SndBufForce, &SIZE) {
        Err(Errno::EPERM) => Ok(setsockopt(socket, sockopt::SndBuf, &SIZE)?),
        forced => Ok(forced?),
    }
}
