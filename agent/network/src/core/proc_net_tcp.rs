//! Parses `/proc/[pid]/net/tcp` to find a container's listening ports and count its open connections. Ignores
//! loopback sockets, and decides which TCP states count. The steps in `agent/node/src/reconciler/worker/`
//! wait for ports to open and for connections to end.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use skep_common::socket_table::{
    self, CLOSE, CLOSE_WAIT, CLOSING, ESTABLISHED, FIN_WAIT1, LAST_ACK, LISTEN, SYN_RECV, Socket,
};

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
    let sockets = Vec::from_iter([tcp, tcp6].into_iter().flat_map(socket_table::parse));
    let listeners = sockets.iter().filter(|socket| socket.state == LISTEN);
    let all = ports(listeners.clone().copied());
    Sockets {
        open_connections: sockets.iter().filter(|socket| is_served(socket, &all)).count(),
        listening: ports(listeners.copied().filter(is_exposed)),
    }
}

/// Returns the ports in one TCP or UDP table that accept clients from outside the container.
pub fn server_ports(table: &str) -> BTreeSet<u16> {
    ports(servers(table).filter(is_exposed))
}

/// Returns the ports of the servers in one TCP or UDP table that are bound to exactly this address.
pub fn server_ports_at(table: &str, address: Ipv4Addr) -> BTreeSet<u16> {
    ports(servers(table).filter(|socket| socket.local.ip() == address))
}

fn servers(table: &str) -> impl Iterator<Item = Socket> {
    socket_table::parse(table).filter(|socket| matches!(socket.state, LISTEN | CLOSE))
}

pub(super) fn ports(sockets: impl Iterator<Item = Socket>) -> BTreeSet<u16> {
    sockets.map(|socket| socket.local.port()).collect()
}

/// Whether peers outside the container can reach the socket's address.
pub(super) fn is_exposed(socket: &Socket) -> bool {
    !socket.local.ip().is_loopback()
}

/// Whether the socket is an open connection from outside the container to one of the ports `listening`.
pub(super) fn is_served(socket: &Socket, listening: &BTreeSet<u16>) -> bool {
    let is_open = match socket.state {
        ESTABLISHED | SYN_RECV | CLOSE_WAIT => true,
        FIN_WAIT1 | LAST_ACK | CLOSING => socket.unacknowledged > 1,
        _ => false,
    };
    is_open && is_exposed(socket) && listening.contains(&socket.local.port())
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
