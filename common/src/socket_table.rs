//! Parses the kernel's tables of sockets: `/proc/net/tcp`, `udp`, `tcp6` and `udp6` (proc_net(5)).

use std::net::{IpAddr, SocketAddr};

// The values of `Socket::state` (include/net/tcp_states.h).
pub const ESTABLISHED: u8 = 1;
pub const SYN_RECV: u8 = 3;
pub const FIN_WAIT1: u8 = 4;
pub const TIME_WAIT: u8 = 6;
/// The state of a closed TCP socket, and also of an unconnected UDP socket.
pub const CLOSE: u8 = 7;
pub const CLOSE_WAIT: u8 = 8;
pub const LAST_ACK: u8 = 9;
pub const LISTEN: u8 = 10;
pub const CLOSING: u8 = 11;

/// One socket. An IPv4-mapped address is stored as an IPv4 address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Socket {
    pub local: SocketAddr,
    pub remote: SocketAddr,
    pub state: u8,
    /// Bytes that the peer has not acknowledged. A FIN counts as one.
    pub unacknowledged: u32,
}

/// Returns the sockets of one or more tables. Skips lines that describe no socket.
pub fn parse(table: &str) -> impl Iterator<Item = Socket> {
    table.lines().filter_map(parse_line)
}

/// Parses `sl local_address rem_address st tx_queue:rx_queue ...`. All numbers are hexadecimal.
fn parse_line(line: &str) -> Option<Socket> {
    let mut fields = line.split_ascii_whitespace().skip(1);
    Some(Socket {
        local: parse_address(fields.next()?)?,
        remote: parse_address(fields.next()?)?,
        state: u8::from_str_radix(fields.next()?, 16).ok()?,
        unacknowledged: u32::from_str_radix(fields.next()?.split_once(':')?.0, 16).ok()?,
    })
}

/// The kernel prints an address as words of 32 bits in the machine's byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut octets: Vec<u8> = Vec::new();
    for at in (0..words.len()).step_by(8) {
        let word = u32::from_str_radix(words.get(at..at + 8)?, 16).ok()?;
        octets.extend(word.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(octets.as_slice()) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(octets).ok()?),
    };
    let port = u16::from_str_radix(port, 16).ok()?;
    Some(SocketAddr::new(ip.to_canonical(), port))
}
