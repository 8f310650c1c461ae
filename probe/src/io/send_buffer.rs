//! Gives the probes' sockets room for the datagrams to dead nodes.
//!
//! The kernel keeps a datagram for a neighbour that does not answer ARP for 3 s, and counts it against the socket's send buffer all
//! that time. The default buffer is full with the probes for nine dead nodes, and then no probe leaves for the living nodes either.

use std::io;
use std::os::fd::AsFd;

use nix::errno::Errno;
use nix::sys::socket::{setsockopt, sockopt};

/// In bytes; the kernel doubles the value. That is enough for more than 1,000 dead nodes. Memory is used only while datagrams wait.
const SIZE: usize = 8 << 20;

/// A process without `CAP_NET_ADMIN` gets at most `net.core.wmem_max`.
pub fn enlarge(socket: &impl AsFd) -> io::Result<()> {
    match setsockopt(socket, sockopt::SndBufForce, &SIZE) {
        Err(Errno::EPERM) => Ok(setsockopt(socket, sockopt::SndBuf, &SIZE)?),
        forced => Ok(forced?),
    }
}
