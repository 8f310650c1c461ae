//! Disconnects UDP sockets in the calling thread's network namespace. See `core/udp_diag.rs`.

use std::io;

use netlink_packet_sock_diag::inet::InetResponseHeader;
use netlink_packet_sock_diag::{AF_INET, AF_INET6};
use socket2::Socket;

use super::netlink_socket;
use crate::core::udp_diag::{read_response, request_connected, request_disconnect};

const ROOT_UID: u32 = 0;

/// Disconnects the UDP sockets that are connected to `port` at any address, except those of root.
///
/// # Errors
/// The kernel lacks `CONFIG_INET_UDP_DIAG` or `CONFIG_INET_DIAG_DESTROY`, or a socket stays connected.
pub fn disconnect_unprivileged(port: u16) -> io::Result<()> {
    let netlink = netlink_socket::open(libc::NETLINK_SOCK_DIAG)?;
    let mut sockets = list_unprivileged(&netlink, port)?;
    while !sockets.is_empty() {
        for socket in &sockets {
            match exchange(&netlink, &request_disconnect(socket)) {
                // The socket is closed, or the kernel has found another one with the same addresses first.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                result => drop(result?),
            }
        }
        let left = list_unprivileged(&netlink, port)?;
        if left.len() >= sockets.len() {
            return Err(io::Error::other(format!("{} sockets stay connected", left.len())));
        }
        sockets = left;
    }
    Ok(())
}

fn list_unprivileged(netlink: &Socket, port: u16) -> io::Result<Vec<InetResponseHeader>> {
    let mut sockets = exchange(netlink, &request_connected(AF_INET))?;
    sockets.extend(exchange(netlink, &request_connected(AF_INET6))?);
    sockets.retain(|socket| socket.uid != ROOT_UID && socket.socket_id.destination_port == port);
    Ok(sockets)
}

fn exchange(netlink: &Socket, request: &[u8]) -> io::Result<Vec<InetResponseHeader>> {
    let mut sockets = Vec::new();
    netlink_socket::exchange(netlink, request, |datagram| read_response(datagram, &mut sockets))?;
    Ok(sockets)
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::os::unix::fs::fchown;

    use super::*;
    use crate::io::test_namespace;

    const NOBODY: u32 = 65534;

    #[test]
    #[ignore = "needs root"]
    fn only_unprivileged_sockets_to_the_port_are_disconnected() {
        let cases = [
            (NOBODY, "0.0.0.0:0", "127.0.0.1:4789", false),
            (NOBODY, "[::]:0", "[::ffff:127.0.0.1]:4789", false),
            (NOBODY, "[::]:0", "[::1]:4789", false),
            (NOBODY, "0.0.0.0:4789", "127.0.0.1:53", true),
            (ROOT_UID, "0.0.0.0:0", "127.0.0.1:4789", true),
        ];
        let script = "until ip -6 route show table local | grep -q ::1; do sleep 0.01; done";
        let connected = test_namespace::run(script, || {
            let sockets = cases.map(|(uid, local, peer, _)| {
                let socket = UdpSocket::bind(local).unwrap();
                fchown(&socket, Some(uid), None).unwrap();
                socket.connect(peer).unwrap();
                socket
            });
            disconnect_unprivileged(4789).unwrap();
            sockets.map(|socket| socket.peer_addr().is_ok())
        });
        assert_eq!(connected, cases.map(|(.., stays_connected)| stays_connected));
    }
}
