//! Enlarges the send buffer of the servers' UDP sockets, to hold replies that wait for ARP or neighbour
//! discovery.
//!
//! If a neighbour does not respond, the kernel keeps each datagram to that neighbour for 3 s. While the
//! datagram waits, it counts against the socket's send buffer. With the default buffer, 100 queries a second
//! from forged local addresses leave no space for any other reply.

use std::io;
use std::os::fd::AsFd;

use nix::errno::Errno;
use nix::sys::socket::{setsockopt, sockopt};

/// The buffer size in bytes. The kernel doubles the value. The doubled size is enough for the queues of all
/// neighbours in a /24 (`unres_qlen_bytes` each). Memory is used only while replies wait.
const SEND_BUFFER_SIZE: usize = 32 << 20;

/// Enlarges the socket's send buffer. A process without `CAP_NET_ADMIN` gets at most `net.core.wmem_max`.
pub fn enlarge(socket: &impl AsFd) -> io::Result<()> {
    match setsockopt(socket, sockopt::SndBufForce, &SEND_BUFFER_SIZE) {
        Err(Errno::EPERM) => Ok(setsockopt(socket, sockopt::SndBuf, &SEND_BUFFER_SIZE)?),
        forced => Ok(forced?),
    }
}
