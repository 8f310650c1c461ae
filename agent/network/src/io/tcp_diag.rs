//! Queries the kernel for the TCP sockets in a container's network namespace. See `core/tcp_diag.rs`.

use std::io;
use std::path::Path;

use skep_common::socket_table::Socket;
use skep_common::{FileContext, FileError};

use super::namespace::run_at_path;
use super::netlink_socket;
use crate::core::tcp_diag::{Connection, Dump, request, request_listeners};

/// Returns the open incoming connections in a network namespace.
///
/// # Errors
/// The namespace is gone, or the kernel lacks `CONFIG_INET_TCP_DIAG`.
pub fn connections(namespace: &Path) -> Result<Vec<Connection>, FileError> {
    run_at_path(namespace, dump)?.on_file("list the TCP connections of", namespace)
}

fn dump() -> io::Result<Vec<Connection>> {
    let socket = netlink_socket::open(libc::NETLINK_SOCK_DIAG)?;
    let mut dump = Dump::default();
    for family in [libc::AF_INET, libc::AF_INET6] {
        netlink_socket::exchange(&socket, &request(family as u8), |datagram| dump.add(datagram))?;
    }
    Ok(dump.connections())
}

/// Returns the listening TCP sockets of an address family in the calling thread's namespace.
///
/// # Errors
/// The kernel lacks `CONFIG_INET_TCP_DIAG`.
pub fn listeners(family: i32) -> io::Result<Vec<Socket>> {
    let socket = netlink_socket::open(libc::NETLINK_SOCK_DIAG)?;
    let mut dump = Dump::default();
    netlink_socket::exchange(&socket, &request_listeners(family as u8), |datagram| {
        dump.add(datagram)
    })?;
    Ok(dump.listeners().collect())
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    use super::*;
    use crate::core::proc_net_tcp::exposed_ports;
    use crate::io::test_namespace;

    #[test]
    #[ignore = "needs root"]
    fn server_ports_are_listed_by_family_without_loopback() {
        let ports = test_namespace::run("", || {
            let addresses = ["0.0.0.0:80", "127.0.0.1:81", "[::]:82", "[::1]:83"];
            let _listeners = addresses.map(|address| TcpListener::bind(address).unwrap());
            [libc::AF_INET, libc::AF_INET6].map(|family| exposed_ports(&listeners(family).unwrap()))
        });
        assert_eq!(ports, [[80].into(), [82].into()]);
    }

    #[test]
    #[ignore = "needs root"]
    fn connections_of_both_families_have_their_byte_counts() {
        // The kernel adds the route to an IPv6 address in the background, even with `nodad`.
        let script = "ip address add 192.0.2.1 dev lo; ip address add 2001:db8::1 dev lo nodad
            until ip -6 route show table local | grep -q 2001:db8::1; do sleep 0.01; done";
        let connections = test_namespace::run(script, || {
            let _sockets = ["192.0.2.1:80", "[2001:db8::1]:80"].map(|address| {
                let listener = TcpListener::bind(address).unwrap();
                let mut client = TcpStream::connect(address).unwrap();
                let (mut server, _) = listener.accept().unwrap();
                server.write_all(b"hello").unwrap();
                client.read_exact(&mut [0; 5]).unwrap();
                // This segment acknowledges the server's bytes.
                client.write_all(b"bye").unwrap();
                server.read_exact(&mut [0; 3]).unwrap();
                (listener, client, server)
            });
            dump().unwrap()
        });
        let counts = Vec::from_iter(connections.iter().map(|c| (c.sent_bytes, c.received_bytes)));
        assert_eq!(counts, [(5, 3); 2]);
        assert_ne!(connections[0].id, connections[1].id);
    }
}
