//! Builds and reads the messages of sock_diag(7), which say when each TCP connection last carried data, and
//! how much. `/proc/net/tcp` lacks both.

use std::io;
use std::time::Duration;

use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_sock_diag::inet::nlas::Nla;
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, SocketId, StateFlags};
use netlink_packet_sock_diag::{IPPROTO_TCP, SockDiagMessage};
use skep_common::socket_table::{LISTEN, Socket};

use super::netlink_message;
use super::proc_net_tcp::{is_served, ports};

/// An incoming TCP connection of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connection {
    /// The socket's cookie, which the kernel never reuses.
    pub id: u64,
    /// The time since data was last sent or received. TCP keepalives are not data. Zero while data waits in
    /// one of the socket's queues, because a slow peer may then pause for long.
    pub idle_time: Duration,
    /// The bytes that the peer has acknowledged since the connection began.
    pub sent_bytes: u64,
    /// The bytes that have arrived since the connection began.
    pub received_bytes: u64,
}

/// The sockets from the responses to one or more requests.
#[derive(Default)]
pub struct Dump(Vec<(Socket, Connection)>);

/// Builds the request for all TCP sockets of an address family, such as `AF_INET`.
pub fn request(family: u8) -> Vec<u8> {
    request_states(family, !StateFlags::TIME_WAIT)
}

/// Like [`request`], but only for listening sockets. The kernel then skips its table of connections.
pub fn request_listeners(family: u8) -> Vec<u8> {
    request_states(family, StateFlags::LISTEN)
}

fn request_states(family: u8, states: StateFlags) -> Vec<u8> {
    let request = InetRequest {
        family,
        protocol: IPPROTO_TCP,
        extensions: ExtensionFlags::INFO,
        states,
        // The id is all zeros, which matches every socket of either family.
        socket_id: SocketId::new_v4(),
    };
    netlink_message::request(SockDiagMessage::InetRequest(request), NLM_F_DUMP)
}

impl Dump {
    /// Adds one datagram of a response. Returns whether it was the last one.
    ///
    /// # Errors
    /// The kernel has refused the request, or the datagram is malformed.
    pub fn add(&mut self, datagram: &[u8]) -> io::Result<bool> {
        netlink_message::read_response(datagram, |message| {
            self.0.push(parse_socket(message)?);
            Some(())
        })
    }

    pub fn listeners(&self) -> impl Iterator<Item = Socket> {
        let sockets = self.0.iter().map(|(socket, _)| *socket);
        sockets.filter(|socket| socket.state == LISTEN)
    }

    /// Returns the connections that [`super::proc_net_tcp::open_connections`] counts.
    pub fn connections(&self) -> Vec<Connection> {
        let listening = ports(self.listeners());
        let served = self.0.iter().filter(|(socket, _)| is_served(socket, &listening));
        served.map(|(_, connection)| *connection).collect()
    }
}

fn parse_socket(message: SockDiagMessage) -> Option<(Socket, Connection)> {
    let SockDiagMessage::InetResponse(response) = message else {
        return None;
    };
    let header = &response.header;
    let id = &header.socket_id;
    let socket = Socket {
        local: (id.source_address.to_canonical(), id.source_port).into(),
        remote: (id.destination_address.to_canonical(), id.destination_port).into(),
        state: header.state,
        unacknowledged: header.send_queue,
    };
    let info = response.nlas.iter().find_map(|attribute| match attribute {
        Nla::TcpInfo(info) => Some(info),
        _ => None,
    });
    let idle_time = match info {
        // A FIN counts as one byte in either queue.
        _ if header.recv_queue > 1 || header.send_queue > 1 => Duration::ZERO,
        Some(info) => Duration::from_millis(info.last_data_sent.min(info.last_data_recv).into()),
        // A connection has no `tcp_info` before its handshake is complete.
        None => Duration::MAX,
    };
    let connection = Connection {
        id: u64::from_ne_bytes(header.socket_id.cookie),
        idle_time,
        sent_bytes: info.map_or(0, |info| info.bytes_acked),
        received_bytes: info.map_or(0, |info| info.bytes_received),
    };
    Some((socket, connection))
}

#[cfg(test)]
mod tests {
    use netlink_packet_sock_diag::inet::nlas::{TcpInfo, TcpInfoBuffer};
    use netlink_packet_sock_diag::inet::{InetResponse, InetResponseHeader};
    use netlink_packet_sock_diag::{AF_INET, TCP_ESTABLISHED};

    use super::*;

    fn socket(state: u8, port: u16, send_queue: u32, [sent_ms, received_ms]: [u32; 2]) -> Vec<u8> {
        let header = InetResponseHeader {
            family: AF_INET,
            state,
            timer: None,
            socket_id: SocketId {
                source_port: port,
                source_address: [10, 0, 0, 3].into(),
                ..SocketId::new_v4()
            },
            recv_queue: 0,
            send_queue,
            uid: 0,
            inode: 0,
        };
        let info = TcpInfo {
            last_data_sent: sent_ms,
            last_data_recv: received_ms,
            ..TcpInfo::parse(&[0; size_of::<TcpInfoBuffer>()]).unwrap()
        };
        let nlas = vec![Nla::TcpInfo(info)].into();
        let response = Box::new(InetResponse { header, nlas });
        netlink_message::request(SockDiagMessage::InetResponse(response), 0)
    }

    #[test]
    fn only_incoming_connections_have_an_idle_time() {
        let sockets = [
            socket(LISTEN, 80, 128, [0, 0]),
            socket(TCP_ESTABLISHED, 80, 0, [9000, 7000]),
            socket(TCP_ESTABLISHED, 80, 4096, [9000, 9000]),
            socket(TCP_ESTABLISHED, 40000, 0, [0, 0]),
        ];
        let mut dump = Dump::default();
        assert!(!dump.add(&sockets.concat()).unwrap());
        let idle: Vec<u64> = dump.connections().iter().map(|c| c.idle_time.as_secs()).collect();
        assert_eq!(idle, [7, 0]);
    }

    #[test]
    fn truncated_message_is_an_error() {
        let complete = socket(TCP_ESTABLISHED, 80, 0, [0, 0]);
        for size in 0..complete.len() {
            assert!(Dump::default().add(&complete[..size]).is_err(), "{size}");
        }
    }
}
