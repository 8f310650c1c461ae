//! Replaces the C library's functions for TCP. A TCP socket of a simulated host is really a Unix socket with
//! an abstract name (unix(7)). The names hold the IP addresses. Real TCP is unsuitable, because its timers
//! run on the real clock.

use std::ffi::{c_int, c_void};
use std::net::{Ipv4Addr, SocketAddrV4};

use libc::{sockaddr, sockaddr_in, socklen_t};
use skep_sim::scheduler::Process;
use socket2::SockAddr;

use super::{Routing, current_process, real, with};

/// The name of the socket that gets all connections.
pub const NETWORK: &str = "network";

pub fn named(name: &str) -> SockAddr {
    SockAddr::unix(format!("\0{name}")).expect("the name is short")
}

/// The names of listeners and clients end with the real process id, because unit tests share a network
/// namespace.
pub fn listener_name(process: Process, port: u16) -> String {
    format!("listener {process} {port} {}", std::process::id())
}

/// A socket with this name looks like a TCP client at `source` to a simulated host.
pub fn client_name(source: Ipv4Addr) -> String {
    format!("client {source} {} {}", next_dial(), std::process::id())
}

/// The calling process and the dialed address, from the name of a socket that has connected to [`NETWORK`].
pub fn dialed(name: &[u8]) -> Option<(Process, SocketAddrV4)> {
    let mut words = std::str::from_utf8(name).ok()?.strip_prefix("dial ")?.split(' ');
    Some((words.next()?.parse().ok()?, words.next()?.parse().ok()?))
}

fn next_dial() -> u32 {
    with(|kernel| {
        kernel.dials += 1;
        kernel.dials
    })
}

/// The calling process and the IP address, if `socket` stands for a TCP socket.
unsafe fn simulated(socket: c_int, address: *const sockaddr) -> Option<(Process, SocketAddrV4)> {
    // SAFETY: the caller gives an address of the family that it names.
    let address = unsafe {
        (c_int::from((*address).sa_family) == libc::AF_INET).then(|| *address.cast::<sockaddr_in>())?
    };
    let (process, _) = current_process().filter(|_| is_unix(socket))?;
    let ip = Ipv4Addr::from(u32::from_be(address.sin_addr.s_addr));
    Some((process, SocketAddrV4::new(ip, u16::from_be(address.sin_port))))
}

fn is_unix(socket: c_int) -> bool {
    let mut domain = 0;
    let mut length = size_of::<c_int>() as socklen_t;
    // SAFETY: `domain` has that length.
    unsafe {
        libc::getsockopt(
            socket,
            libc::SOL_SOCKET,
            libc::SO_DOMAIN,
            (&raw mut domain).cast(),
            &mut length,
        )
    };
    domain == libc::AF_UNIX
}

fn call_with_name(number: libc::c_long, socket: c_int, name: &str) -> c_int {
    let address = named(name);
    // SAFETY: bind(2) and connect(2) take these arguments.
    unsafe {
        real(
            number,
            &[socket as usize, address.as_ptr() as usize, address.len() as usize],
        ) as c_int
    }
}

#[unsafe(no_mangle)]
extern "C" fn socket(domain: c_int, kind: c_int, protocol: c_int) -> c_int {
    let is_tcp =
        domain == libc::AF_INET && kind & !(libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC) == libc::SOCK_STREAM;
    let (domain, protocol) = match is_tcp && current_process().is_some() {
        true => (libc::AF_UNIX, 0),
        false => (domain, protocol),
    };
    // SAFETY: the call takes no pointers.
    unsafe {
        real(
            libc::SYS_socket,
            &[domain as usize, kind as usize, protocol as usize],
        ) as c_int
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn bind(socket: c_int, address: *const sockaddr, length: socklen_t) -> c_int {
    // SAFETY: the caller's arguments.
    unsafe {
        match simulated(socket, address) {
            Some((process, at)) => call_with_name(libc::SYS_bind, socket, &listener_name(process, at.port())),
            None => real(
                libc::SYS_bind,
                &[socket as usize, address as usize, length as usize],
            ) as c_int,
        }
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn connect(socket: c_int, address: *const sockaddr, length: socklen_t) -> c_int {
    // SAFETY: the caller's arguments.
    let Some((process, to)) = (unsafe { simulated(socket, address) }) else {
        // SAFETY: the caller's arguments.
        return unsafe {
            real(
                libc::SYS_connect,
                &[socket as usize, address as usize, length as usize],
            ) as c_int
        };
    };
    let (local, remote) = match with(|kernel| kernel.routing) {
        Routing::Network => (
            format!("dial {process} {to} {}", next_dial()),
            NETWORK.to_string(),
        ),
        Routing::Loopback => (
            client_name(Ipv4Addr::LOCALHOST),
            listener_name(process, to.port()),
        ),
    };
    match call_with_name(libc::SYS_bind, socket, &local) {
        0 => call_with_name(libc::SYS_connect, socket, &remote),
        failed => failed,
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn accept4(
    socket: c_int,
    peer: *mut sockaddr,
    length: *mut socklen_t,
    flags: c_int,
) -> c_int {
    // SAFETY: the caller's arguments.
    unsafe { with_address(libc::SYS_accept4, socket, peer, length, flags) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getpeername(socket: c_int, peer: *mut sockaddr, length: *mut socklen_t) -> c_int {
    // SAFETY: the caller's arguments.
    unsafe { with_address(libc::SYS_getpeername, socket, peer, length, 0) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getsockname(socket: c_int, local: *mut sockaddr, length: *mut socklen_t) -> c_int {
    // SAFETY: the caller's arguments.
    unsafe { with_address(libc::SYS_getsockname, socket, local, length, 0) }
}

/// Makes a call that returns a socket's address, and replaces a [`client_name`] by the IP address.
unsafe fn with_address(
    number: libc::c_long,
    socket: c_int,
    output: *mut sockaddr,
    length: *mut socklen_t,
    flags: c_int,
) -> c_int {
    // SAFETY: the caller provides a buffer for an address of that length, or null.
    unsafe {
        let capacity = length.as_ref().map_or(0, |length| *length);
        let result = real(
            number,
            &[socket as usize, output as usize, length as usize, flags as usize],
        ) as c_int;
        if result >= 0
            && !output.is_null()
            && let Some(source) = source_in(std::slice::from_raw_parts(
                output.cast(),
                capacity.min(*length) as usize,
            ))
        {
            let address = SockAddr::from(SocketAddrV4::new(source, 40_000));
            output
                .cast::<u8>()
                .copy_from(address.as_ptr().cast(), address.len() as usize);
            *length = address.len();
        }
        result
    }
}

fn source_in(address: &[u8]) -> Option<Ipv4Addr> {
    let name = address
        .strip_prefix(&(libc::AF_UNIX as u16).to_ne_bytes())?
        .strip_prefix(b"\0client ")?;
    std::str::from_utf8(name).ok()?.split(' ').next()?.parse().ok()
}

#[unsafe(no_mangle)]
unsafe extern "C" fn setsockopt(
    socket: c_int,
    level: c_int,
    name: c_int,
    value: *const c_void,
    length: socklen_t,
) -> c_int {
    if level == libc::IPPROTO_TCP && is_unix(socket) {
        return 0;
    }
    let arguments = [
        socket as usize,
        level as usize,
        name as usize,
        value as usize,
        length as usize,
    ];
    // SAFETY: the caller's arguments.
    unsafe { real(libc::SYS_setsockopt, &arguments) as c_int }
}
