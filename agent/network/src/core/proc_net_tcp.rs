//! Parses `/proc/[pid]/net/tcp` to find a container's listening ports and count its open connections. Ignores
//! loopback sockets, and decides which TCP states count. The steps in `agent/node/src/reconciler/worker/`
//! wait for ports to open and for connections to end.

use std::collections::BTreeSet;

use skep_common::socket_table::{
    self, CLOSE, CLOSE_WAIT, CLOSING, ESTABLISHED, FIN_WAIT1, LAST_ACK, LISTEN, SYN_RECV, Socket,
};

/// Counts the incoming connections in the IPv4 and IPv6 socket tables that still have data to exchange, or data
/// that the client has not acknowledged. An unacknowledged FIN alone does not count, because a vanished client
/// would then delay the task's shutdown by two minutes (`tcp_orphan_retries`).
pub fn open_connections(tcp: &str, tcp6: &str) -> usize {
    let sockets = Vec::from_iter([tcp, tcp6].into_iter().flat_map(socket_table::parse));
    let listening = ports(sockets.iter().filter(|socket| socket.state == LISTEN).copied());
    sockets
        .iter()
        .filter(|socket| is_served(socket, &listening))
        .count()
}

/// Returns the servers in one TCP or UDP table.
pub fn servers(table: &str) -> Vec<Socket> {
    let sockets = socket_table::parse(table);
    sockets
        .filter(|socket| matches!(socket.state, LISTEN | CLOSE))
        .collect()
}

/// Returns the ports of the servers that accept clients from outside the container.
pub fn exposed_ports(servers: &[Socket]) -> BTreeSet<u16> {
    ports(servers.iter().copied().filter(is_exposed))
}

pub(super) fn ports(sockets: impl Iterator<Item = Socket>) -> BTreeSet<u16> {
    sockets.map(|socket| socket.local.port()).collect()
}

/// Whether peers outside the container can reach the socket's address.
fn is_exposed(socket: &Socket) -> bool {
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
        let listening = [TCP, TCP6].map(|table| exposed_ports(&servers(table)));
        assert_eq!(listening, [[80].into(), [8080].into()]);
        assert_eq!(
            open_connections(TCP, TCP6),
            4,
            "neither what is over but for its end, nor what the task opened itself, nor its talk with itself"
        );
    }

    #[test]
    fn invalid_input_is_ignored() {
        assert_eq!(open_connections("", "a b c\n 1: zz:50 x 0A\n"), 0);
    }
}
