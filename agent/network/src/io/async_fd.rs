//! Registers a file or another crate's socket with tokio, so that a task can wait for its events.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::sys::socket::{AddressFamily, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, socket};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Opens a netlink socket that receives the multicast groups in the bit mask `groups`.
///
/// # Errors
/// When the kernel lacks the protocol, or the process may not listen.
pub fn subscribe_netlink(protocol: SockProtocol, groups: u32) -> io::Result<AsyncFd<OwnedFd>> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let socket = socket(AddressFamily::Netlink, SockType::Raw, flags, protocol)?;
    bind(socket.as_raw_fd(), &NetlinkAddr::new(0, groups))?;
    register_readable(socket)
}

/// Opens a packet socket that receives only frames of `ethertype`, so that it does not slow down other traffic.
/// `buffer_size` is the size of its receive buffer, in bytes.
///
/// # Errors
/// When the process may not open packet sockets.
pub fn subscribe_ethertype(ethertype: u16, buffer_size: usize) -> io::Result<AsyncFd<Socket>> {
    let protocol = Protocol::from(i32::from(ethertype.to_be()));
    let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(protocol))?;
    socket.set_recv_buffer_size(buffer_size)?;
    register_readable(socket)
}

/// # Errors
/// When tokio cannot watch the socket.
pub fn register_readable<S: AsRawFd + Into<OwnedFd>>(socket: S) -> io::Result<AsyncFd<S>> {
    register(socket, Interest::READABLE)
}

/// # Errors
/// When tokio cannot watch the file.
pub fn register<F: AsRawFd + Into<OwnedFd>>(file: F, interest: Interest) -> io::Result<AsyncFd<F>> {
    // SAFETY: the file owns its descriptor, and the descriptor never changes.
    #[expect(unsafe_code, reason = "tokio cannot verify that the descriptor stays valid")]
    let file = unsafe { AsyncFd::register_with_interest(file, interest) }?;
    Ok(file)
}
