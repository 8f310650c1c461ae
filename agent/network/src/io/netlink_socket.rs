//! Blocking requests on a netlink socket. `core/netlink_message.rs` builds and parses the messages.

use std::io::{self, Read, Write};

use socket2::{Domain, Socket, Type};

/// The kernel limits the datagrams of a dump to this size (net/netlink/af_netlink.c `netlink_recvmsg`).
const MAX_DATAGRAM_SIZE: usize = 32 << 10;

/// Opens a socket for a protocol such as `NETLINK_XFRM`.
///
/// # Errors
/// `EPROTONOSUPPORT` if the kernel lacks the protocol.
pub fn open(protocol: i32) -> io::Result<Socket> {
    Socket::new(Domain::from(libc::AF_NETLINK), Type::RAW, Some(protocol.into()))
}

/// Sends a request, and passes each datagram of the response to `read` until it returns `true`.
///
/// # Errors
/// The socket or `read` fails.
pub fn exchange(
    mut socket: &Socket,
    request: &[u8],
    mut read: impl FnMut(&[u8]) -> io::Result<bool>,
) -> io::Result<()> {
    socket.write_all(request)?;
    let mut buffer = vec![0; MAX_DATAGRAM_SIZE];
    loop {
        let size = socket.read(&mut buffer)?;
        if read(&buffer[..size])? {
            return Ok(());
        }
    }
}
