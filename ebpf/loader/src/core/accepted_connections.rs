//! Turns a container's TCP sockets into flows of network policy. A connection that is older than the policy
//! has no flow, and its packets do not show which end is the client. The server's sockets do.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use skep_ebpf_common::flow_state::TCP;
use skep_ebpf_common::{FLOW_POLICY, FLOW_REVERSED, FlowKey, FlowValue, SEEN};

use crate::core::map_contents::address;

/// The state of a listening socket (include/net/tcp_states.h).
const LISTEN: u8 = 10;
/// The states in which data can still flow: established, FIN-WAIT-1, FIN-WAIT-2 and CLOSE-WAIT.
const OPEN: [u8; 4] = [1, 4, 5, 8];
/// A generation of the policy that is not the current one, so the flow's next packet is evaluated.
const OUTDATED: u32 = u32::MAX;

/// An open TCP connection, as its server sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AcceptedConnection {
    pub client: SocketAddr,
    pub server: SocketAddr,
}

/// Lists the open connections whose local port has a listener. `table` has the lines of `/proc/net/tcp` and
/// `/proc/net/tcp6`.
pub fn parse(table: &str) -> Vec<AcceptedConnection> {
    let sockets = || table.lines().filter_map(parse_socket);
    let listeners = sockets().filter(|(state, _)| *state == LISTEN);
    let ports: BTreeSet<u16> = listeners.map(|(_, socket)| socket.server.port()).collect();
    sockets()
        .filter(|(state, socket)| OPEN.contains(state) && ports.contains(&socket.server.port()))
        .map(|(_, socket)| socket)
        .collect()
}

/// Returns a socket's state and addresses, or `None` for a heading.
fn parse_socket(line: &str) -> Option<(u8, AcceptedConnection)> {
    let mut fields = line.split_whitespace().skip(1);
    let server = parse_address(fields.next()?)?;
    let client = parse_address(fields.next()?)?;
    let state = u8::from_str_radix(fields.next()?, 16).ok()?;
    Some((state, AcceptedConnection { client, server }))
}

/// The kernel prints an address as words of 32 bits in the machine's byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut octets: Vec<u8> = Vec::new();
    for at in (0..words.len()).step_by(8) {
        octets.extend(
            u32::from_str_radix(words.get(at..at + 8)?, 16)
                .ok()?
                .to_ne_bytes(),
        );
    }
    let ip = match <[u8; 4]>::try_from(octets.as_slice()) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(octets.as_slice()).ok()?),
    };
    Some(SocketAddr::new(
        ip.to_canonical(),
        u16::from_str_radix(port, 16).ok()?,
    ))
}

/// The connection's flow. The key must equal that of `set_key` in `ebpf/programs/src/bin/datapath/policy.rs`.
pub fn flow(vni: u32, connection: &AcceptedConnection, now_s: u32) -> (FlowKey, FlowValue) {
    let rank = |end: SocketAddr| {
        let [a, b, c, d] = address(end.ip()).words_be;
        (end.port(), if end.is_ipv4() { d } else { a ^ b ^ c ^ d })
    };
    let AcceptedConnection { client, server } = *connection;
    let (higher, lower, flags) = if rank(client) >= rank(server) {
        (client, server, 0)
    } else {
        (server, client, FLOW_REVERSED)
    };
    let key = FlowKey {
        network: vni,
        protocol: TCP,
        kind: FLOW_POLICY,
        pad: 0,
        client: address(higher.ip()),
        server: address(lower.ip()),
        client_port_be: higher.port().to_be(),
        server_port_be: lower.port().to_be(),
    };
    let mut value = FlowValue {
        forward: SEEN,
        reverse: SEEN,
        flags,
        last_seen_s: now_s,
        ..FlowValue::default()
    };
    value.set_decision(OUTDATED, 0);
    (key, value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_open_connections_to_a_listening_port_count() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue
   0: 0C01000A:9C40 0A01000A:0050 01 00000000:00000000
   1: 0C01000A:C383 0A01000A:9C42 06 00000000:00000000
   0: 00000000000000000000000000000000:C383 00000000000000000000000000000000:0000 0A 00000000:00000000
   1: 0000000000000000FFFF00000C01000A:C383 0000000000000000FFFF00000A01000A:9C41 01 00000000:00000000";
        let accepted = AcceptedConnection {
            client: "10.0.1.10:40001".parse().unwrap(),
            server: "10.0.1.12:50051".parse().unwrap(),
        };
        assert_eq!(parse(table), [accepted]);
    }
}
