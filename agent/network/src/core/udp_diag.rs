//! Builds and reads the messages of sock_diag(7) that find and disconnect UDP sockets.

use std::io;

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, InetResponseHeader, SocketId, StateFlags};
use netlink_packet_sock_diag::{IPPROTO_UDP, SockDiagDestroy, SockDiagMessage};

use super::netlink_message;

/// Builds the request for the connected UDP sockets of an address family, such as `AF_INET`.
pub fn request_connected(family: u8) -> Vec<u8> {
    netlink_message::request(message(family, SocketId::new_v4()), NLM_F_DUMP)
}

/// Builds the request that disconnects a socket. The socket stays open, and reports `ECONNABORTED` once.
pub fn request_disconnect(socket: &InetResponseHeader) -> Vec<u8> {
    let message = message(socket.family, socket.socket_id.clone());
    netlink_message::request(SockDiagDestroy::new(message), NLM_F_ACK)
}

fn message(family: u8, socket_id: SocketId) -> SockDiagMessage {
    SockDiagMessage::InetRequest(InetRequest {
        family,
        protocol: IPPROTO_UDP,
        extensions: ExtensionFlags::empty(),
        states: StateFlags::ESTABLISHED,
        socket_id,
    })
}

/// Adds the sockets in one datagram of a response to `sockets`. Returns whether it was the last datagram.
///
/// # Errors
/// The kernel has refused the request, or the datagram is malformed.
pub fn read_response(datagram: &[u8], sockets: &mut Vec<InetResponseHeader>) -> io::Result<bool> {
    netlink_message::read_response(datagram, |message: SockDiagMessage| {
        let SockDiagMessage::InetResponse(response) = message else {
            return None;
        };
        sockets.push(response.header);
        Some(())
    })
}
