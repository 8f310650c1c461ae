//! Parses `/proc/[pid]/net/tcp` to find a container's listening ports and count its open connections. Ignores
//! loopback sockets, and decides which TCP states count. The steps in `agent/node/src/reconciler/worker/`
//! wait for ports to open and for connections to end.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

/// The socket states in the `st` column (include/net/tcp_states.h).
const ESTABLISHED: u8 = 1;
const SYN_RECV: u8 = 3;
const FIN_WAIT1: u8 = 4;
/// The state of a closed TCP socket, and also of an unconnected UDP socket.
const CLOSE: u8 = 7;
const CLOSE_WAIT: u8 = 8;
const LAST_ACK: u8 = 9;
pub(super) const LISTEN: u8 = 10;
const CLOSING: u8 = 11;

/// The sockets of one network namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sockets {
    /// Ports that accept connections from outside the container.
    pub listening: BTreeSet<u16>,
    /// The number of incoming connections that still have data to exchange, or data that the client has not
    /// acknowledged. An unacknowledged FIN alone does not count, because a vanished client would then delay
    /// the task's shutdown by two minutes (`tcp_orphan_retries`).
    pub open_connections: usize,
}

/// Parses the IPv4 and IPv6 socket tables. Skips lines that describe no socket.
pub fn parse(tcp: &str, tcp6: &str) -> Sockets {
    let lines: Vec<SocketEntry> = tcp.lines().chain(tcp6.lines()).filter_map(parse_line).collect();
    let listening = lines.iter().filter(|l| l.state == LISTEN);
    let all: BTreeSet<u16> = listening.clone().map(|l| l.port).collect();
    let served = lines.iter().filter(|l| l.is_served(&all));
    Sockets {
        open_connections: served.count(),
        listening: listening.filter(|l| !l.loopback).map(|l| l.port).collect(),
    }
}

/// Returns the ports in one TCP or UDP table that accept clients from outside the container.
pub fn server_ports(table: &str) -> BTreeSet<u16> {
    let lines = table.lines().filter_map(parse_line);
    let servers = lines.filter(|line| matches!(line.state, LISTEN | CLOSE) && !line.loopback);
    servers.map(|line| line.port).collect()
}

/// Returns the ports of the servers in one TCP or UDP table that are bound to exactly this address.
pub fn server_ports_at(table: &str, address: Ipv4Addr) -> BTreeSet<u16> {
    // The local address follows the colon of the first column.
    let local = format!(": {:08X}:", u32::from_ne_bytes(address.octets()));
    let lines = table.lines().filter(|line| line.contains(&local));
    let servers = lines
        .filter_map(parse_line)
        .filter(|line| matches!(line.state, LISTEN | CLOSE));
    servers.map(|line| line.port).collect()
}

pub(super) struct SocketEntry {
    pub port: u16,
    pub state: u8,
    /// Bytes that the peer has not acknowledged. A FIN counts as one.
    pub unacknowledged: u32,
    pub loopback: bool,
}

impl SocketEntry {
    /// Whether this is an open connection from outside the container to one of the ports `listening`.
    pub fn is_served(&self, listening: &BTreeSet<u16>) -> bool {
        !self.loopback && self.is_open() && listening.contains(&self.port)
    }

    fn is_open(&self) -> bool {
        match self.state {
            ESTABLISHED | SYN_RECV | CLOSE_WAIT => true,
            FIN_WAIT1 | LAST_ACK | CLOSING => self.unacknowledged > 1,
            _ => false,
        }
    }
}

/// Parses `sl local_address rem_address st tx_queue:rx_queue ...`. All numbers are hexadecimal. An address is
/// printed as 32-bit words in host byte order; the other fields are plain numbers.
fn parse_line(text: &str) -> Option<SocketEntry> {
    let mut fields = text.split_ascii_whitespace().skip(1);
    let (address, port) = fields.next()?.split_once(':')?;
    let state = fields.nth(1)?;
    let (unacknowledged, _) = fields.next()?.split_once(':')?;
    Some(SocketEntry {
        port: u16::from_str_radix(port, 16).ok()?,
        state: u8::from_str_radix(state, 16).ok()?,
        unacknowledged: u32::from_str_radix(unacknowledged, 16).ok()?,
        loopback: is_loopback(address)?,
    })
}

/// Whether a hexadecimal address is in 127.0.0.0/8, ::1 or ::ffff:127.0.0.0/104. Returns `None` if it is
/// malformed.
fn is_loopback(address: &str) -> Option<bool> {
    let words: Option<Vec<u32>> = (0..address.len() / 8)
        .map(|n| u32::from_str_radix(address.get(n * 8..n * 8 + 8)?, 16).ok())
        .collect();
    let bytes: Vec<u8> = words?.into_iter().flat_map(u32::to_ne_bytes).collect();
    let address = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some(address.to_canonical().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As Linux 6 prints it on a little-endian machine.
    const TCP: &str =
        "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 00000000:0050 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 1 1 0 100 0 0 10 0
   1: 0B00007F:9C40 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 2 1 0 100 0 0 10 0
   2: 0300000A:0050 0200000A:C001 01 00000000:00000000 00:00000000 00000000     0        0 3 1 0 20 4 30 10 -1
   3: 0300000A:0050 0200000A:C002 08 00000000:00000000 00:00000000 00000000     0        0 4 1 0 20 4 30 10 -1
   4: 0300000A:0050 0200000A:C003 06 00000000:00000000 03:00000000 00000000     0        0 0 3 0
   5: 0300000A:0050 0200000A:C004 05 00000000:00000000 03:00000000 00000000     0        0 0 3 0
   6: 0300000A:D431 0500000A:1538 01 00000000:00000000 00:00000000 00000000     0        0 5 1 0 20 4 30 10 -1
   7: 0100007F:0050 0100007F:D002 01 00000000:00000000 00:00000000 00000000     0        0 6 1 0 20 4 30 10 -1
   8: 0300000A:0050 0200000A:C006 09 00000001:00000000 01:00000014 00000003     0        0 0 3 0
   9: 0300000A:0050 0200000A:C007 04 00004001:00000000 01:00000014 00000003     0        0 0 3 0
";
    const TCP6: &str = "  sl  local_address                         remote_address                        st
   0: 00000000000000000000000000000000:1F90 00000000000000000000000000000000:0000 0A 00000000:00000000 0 0 0 0 7
   1: 0000000000000000FFFF00000300000A:1F90 0000000000000000FFFF00000200000A:C005 03 00000000:00000000 0 0 0 0 8
   2: 0000000000000000FFFF00000100007F:1F90 0000000000000000FFFF00000100007F:C006 01 00000000:00000000 0 0 0 0 9
   3: 00000000000000000000000001000000:2328 00000000000000000000000000000000:0000 0A 00000000:00000000 0 0 0 0 10
";

    #[test]
    #[cfg(target_endian = "little")]
    fn finds_open_inbound_connections() {
        let sockets = parse(TCP, TCP6);
        assert_eq!(sockets.listening, BTreeSet::from([80, 8080]));
        assert_eq!(
            sockets.open_connections, 4,
            "neither what is over but for its end, nor what the task opened itself, nor its talk with itself"
        );
    }

    #[test]
    fn invalid_input_is_ignored() {
        assert_eq!(parse("", "a b c\n 1: zz:50 x 0A\n"), Sockets::default());
    }
}
