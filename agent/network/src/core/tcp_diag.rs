//! Encodes and decodes the messages of sock_diag(7), which say when each TCP connection last carried data,
//! and how much. `/proc/net/tcp` lacks both. The layouts are those of `include/uapi/linux/inet_diag.h` and
//! `tcp.h`.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use super::netlink_message::{self, bytes_at, find_attribute};
use super::proc_net_tcp::{LISTEN, SocketEntry};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const INET_DIAG_INFO: u16 = 2;
const TIME_WAIT: u32 = 6;
/// The sizes of `inet_diag_req_v2` and `inet_diag_msg`.
const REQUEST_SIZE: usize = 56;
const SOCKET_SIZE: usize = 72;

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
pub struct Dump(Vec<(SocketEntry, Connection)>);

/// Builds the request for all TCP sockets of an address family, such as `AF_INET`.
pub fn request(family: u8) -> Vec<u8> {
    request_states(family, !(1 << TIME_WAIT))
}

/// Like [`request`], but only for listening sockets. The kernel then skips its table of connections.
pub fn request_listeners(family: u8) -> Vec<u8> {
    request_states(family, 1 << LISTEN)
}

fn request_states(family: u8, states: u32) -> Vec<u8> {
    let mut body = vec![family, libc::IPPROTO_TCP as u8, 1 << (INET_DIAG_INFO - 1), 0];
    body.extend(states.to_ne_bytes());
    body.resize(REQUEST_SIZE, 0);
    netlink_message::request(SOCK_DIAG_BY_FAMILY, libc::NLM_F_DUMP, &body)
}

impl Dump {
    /// Adds one datagram of a response. Returns whether it was the last one.
    ///
    /// # Errors
    /// The kernel has refused the request, or the datagram is malformed.
    pub fn add(&mut self, datagram: &[u8]) -> io::Result<bool> {
        netlink_message::read_response(datagram, SOCK_DIAG_BY_FAMILY, |body| {
            self.0.push(parse_socket(body)?);
            Some(())
        })
    }

    /// Returns the ports that accept clients from outside the container.
    pub fn server_ports(&self) -> BTreeSet<u16> {
        let sockets = self.0.iter().map(|(socket, _)| socket);
        let servers = sockets.filter(|socket| socket.state == LISTEN && !socket.loopback);
        servers.map(|socket| socket.port).collect()
    }

    /// Returns the connections that [`super::proc_net_tcp::Sockets::open_connections`] counts.
    pub fn connections(&self) -> Vec<Connection> {
        let listeners = self.0.iter().filter(|(socket, _)| socket.state == LISTEN);
        let ports: BTreeSet<u16> = listeners.map(|(socket, _)| socket.port).collect();
        let served = self.0.iter().filter(|(socket, _)| socket.is_served(&ports));
        served.map(|(_, connection)| *connection).collect()
    }
}

/// Parses an `inet_diag_msg` and its attributes.
fn parse_socket(message: &[u8]) -> Option<(SocketEntry, Connection)> {
    let [family, state] = bytes_at::<2>(message, 0)?;
    let address = match i32::from(family) {
        libc::AF_INET => IpAddr::from(bytes_at::<4>(message, 8)?),
        _ => IpAddr::from(bytes_at::<16>(message, 8)?),
    };
    let unread = u32_at(message, 56)?;
    let socket = SocketEntry {
        port: u16::from_be_bytes(bytes_at(message, 4)?),
        state,
        unacknowledged: u32_at(message, 60)?,
        loopback: address.to_canonical().is_loopback(),
    };
    let info = find_attribute(message.get(SOCKET_SIZE..)?, INET_DIAG_INFO);
    let idle_time = match info {
        // A FIN counts as one byte in either queue.
        _ if unread > 1 || socket.unacknowledged > 1 => Duration::ZERO,
        // The fields are `tcpi_last_data_sent` and `tcpi_last_data_recv`.
        Some(info) => Duration::from_millis(u32_at(info, 44)?.min(u32_at(info, 52)?).into()),
        // A connection has no `tcp_info` before its handshake is complete.
        None => Duration::MAX,
    };
    let connection = Connection {
        id: u64_at(message, 44)?,
        idle_time,
        // The fields are `tcpi_bytes_acked` and `tcpi_bytes_received`.
        sent_bytes: info.map_or(Some(0), |info| u64_at(info, 120))?,
        received_bytes: info.map_or(Some(0), |info| u64_at(info, 128))?,
    };
    Some((socket, connection))
}

fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    bytes_at(bytes, offset).map(u32::from_ne_bytes)
}

fn u64_at(bytes: &[u8], offset: usize) -> Option<u64> {
    bytes_at(bytes, offset).map(u64::from_ne_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::netlink_message::ATTRIBUTE_HEADER_SIZE;

    fn message(kind: u16, body: &[u8]) -> Vec<u8> {
        netlink_message::request(kind, 0, body)
    }

    fn socket(state: u8, port: u16, queued: u32, [sent_ms, received_ms]: [u32; 2]) -> Vec<u8> {
        let mut body = vec![0; SOCKET_SIZE + ATTRIBUTE_HEADER_SIZE + 136];
        let mut set = |offset: usize, bytes: &[u8]| body[offset..][..bytes.len()].copy_from_slice(bytes);
        set(0, &[libc::AF_INET as u8, state]);
        set(4, &port.to_be_bytes());
        set(8, &[10, 0, 0, 3]);
        set(60, &queued.to_ne_bytes());
        set(SOCKET_SIZE, &140u16.to_ne_bytes());
        set(SOCKET_SIZE + 2, &INET_DIAG_INFO.to_ne_bytes());
        set(SOCKET_SIZE + 48, &sent_ms.to_ne_bytes());
        set(SOCKET_SIZE + 56, &received_ms.to_ne_bytes());
        message(SOCK_DIAG_BY_FAMILY, &body)
    }

    #[test]
    fn only_incoming_connections_have_an_idle_time() {
        let sockets = [
            socket(LISTEN, 80, 128, [0, 0]),
            socket(1, 80, 0, [9000, 7000]),
            socket(1, 80, 4096, [9000, 9000]),
            socket(1, 40000, 0, [0, 0]),
        ];
        let mut dump = Dump::default();
        assert!(!dump.add(&sockets.concat()).unwrap());
        assert!(dump.add(&message(3, &[0; 4])).unwrap());
        let idle: Vec<u64> = dump.connections().iter().map(|c| c.idle_time.as_secs()).collect();
        assert_eq!(idle, [7, 0]);
    }

    #[test]
    fn refusals_and_truncated_messages_are_errors() {
        let refusal = message(2, &(-libc::ENOENT).to_ne_bytes());
        let error = Dump::default().add(&refusal).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        let complete = socket(1, 80, 0, [0, 0]);
        for size in 0..complete.len() {
            assert!(Dump::default().add(&complete[..size]).is_err(), "{size}");
        }
    }
}
