//! Turns a container's TCP sockets into flows of network policy. A connection that is older than the policy
//! has no flow, and its packets do not show which end is the client. The container's sockets do.

use std::collections::BTreeSet;
use std::iter::once;
use std::net::{IpAddr, SocketAddr};

use skep_common::socket_table::{self, CLOSE, LISTEN, Socket, TIME_WAIT};
use skep_ebpf_common::flow_state::TCP;
use skep_ebpf_common::hash::{SNAT_PORTS, snat_port};
use skep_ebpf_common::{
    Address, FIRST_EPHEMERAL_PORT, FLOW_POLICY, FLOW_VIP, FlowFlags, FlowKey, FlowState, FlowValue,
};

use crate::core::map_contents::{address, ip_address};

/// A generation of the policy that is not the current one, so the flow's next packet is evaluated.
const OUTDATED: u32 = u32::MAX;

/// An open TCP connection, as one of its ends sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenConnection {
    pub client: SocketAddr,
    pub server: SocketAddr,
}

/// Lists the open connections. `table` has the lines of `/proc/net/tcp` and `/proc/net/tcp6`.
///
/// The local end is the server if its port has a listener. A stopping server has closed its listener, so that
/// end also counts as the server if only the other one has an ephemeral port.
pub fn parse(table: &str) -> Vec<OpenConnection> {
    let listeners = socket_table::parse(table).filter(|socket| socket.state == LISTEN);
    let ports: BTreeSet<u16> = listeners.map(|socket| socket.local.port()).collect();
    let open =
        socket_table::parse(table).filter(|socket| !matches!(socket.state, LISTEN | TIME_WAIT | CLOSE));
    let connection = |Socket { local, remote, .. }| {
        let is_server = ports.contains(&local.port())
            || local.port() < FIRST_EPHEMERAL_PORT && remote.port() >= FIRST_EPHEMERAL_PORT;
        let (client, server) = if is_server {
            (remote, local)
        } else {
            (local, remote)
        };
        OpenConnection { client, server }
    };
    open.map(connection).collect()
}

/// The value of `Ip::digest_be` in the programs.
fn digest_be(ip: IpAddr) -> u32 {
    let [a, b, c, d] = address(ip).words_be;
    if ip.is_ipv4() { d } else { a ^ b ^ c ^ d }
}

impl OpenConnection {
    /// Returns the keys under which the client's node may store a flow that translates this connection. `vip`
    /// is the VIP of the server's service. See `ebpf/programs/src/bin/datapath/port_collisions.rs`.
    pub fn vip_keys(&self, vni: u32, vip: Address) -> impl Iterator<Item = FlowKey> {
        let (client_port_be, server_port_be) = (self.client.port().to_be(), self.server.port().to_be());
        let (client, dialed_be) = (address(self.client.ip()), digest_be(self.server.ip()));
        let substitute = move |number| snat_port(client_port_be, dialed_be, server_port_be, number);
        let ports = once(client_port_be).chain((0..SNAT_PORTS).map(substitute));
        ports.map(move |client_port_be| FlowKey {
            network: vni,
            protocol: TCP,
            kind: FLOW_VIP,
            pad: 0,
            client,
            server: vip,
            client_port_be,
            server_port_be,
        })
    }

    /// Returns the connection as network policy sees it, if this flow from [`Self::vip_keys`] translates it.
    pub fn translated(&self, key: &FlowKey, flow: &FlowValue) -> Option<Self> {
        let real_port_be = match flow.client_port_be {
            0 => key.client_port_be,
            port_be => port_be,
        };
        let is_own = flow.dialed == address(self.server.ip()) && real_port_be == self.client.port().to_be();
        (is_own && !flow.task.is_none()).then(|| Self {
            client: SocketAddr::new(self.client.ip(), u16::from_be(key.client_port_be)),
            server: SocketAddr::new(ip_address(flow.task), self.server.port()),
        })
    }
}

/// The connection's flow. The key must equal that of `set_key` in `ebpf/programs/src/bin/datapath/policy.rs`.
pub fn flow(vni: u32, connection: &OpenConnection, now_s: u32) -> (FlowKey, FlowValue) {
    let rank = |end: SocketAddr| (end.port(), digest_be(end.ip()));
    let OpenConnection { client, server } = *connection;
    let (higher, lower, flags) = if rank(client) >= rank(server) {
        (client, server, FlowFlags::empty())
    } else {
        (server, client, FlowFlags::REVERSED)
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
        forward: FlowState::SEEN,
        reverse: FlowState::SEEN,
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
    fn the_end_with_a_listener_is_the_server() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue
   0: 0C01000A:9C40 0A01000A:0050 01 00000000:00000000
   1: 0C01000A:C383 0A01000A:9C42 06 00000000:00000000
   0: 00000000000000000000000000000000:C383 00000000000000000000000000000000:0000 0A 00000000:00000000
   1: 0000000000000000FFFF00000C01000A:C383 0000000000000000FFFF00000A01000A:9C41 01 00000000:00000000";
        let accepted = OpenConnection {
            client: "10.0.1.10:40001".parse().unwrap(),
            server: "10.0.1.12:50051".parse().unwrap(),
        };
        let opened = OpenConnection {
            client: "10.0.1.12:40000".parse().unwrap(),
            server: "10.0.1.10:80".parse().unwrap(),
        };
        assert_eq!(parse(table), [opened, accepted]);
    }
}
