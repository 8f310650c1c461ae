//! The UDP half of the test server (`serve.rs`). Each reply is sent from the address to which the request was
//! sent.
//!
//! This needs care on a machine with several addresses, because an unbound socket would reply from the
//! interface's first address.

use std::io::{IoSlice, IoSliceMut};
use std::net::{Ipv6Addr, SocketAddr, SocketAddrV6, UdpSocket};
use std::os::fd::AsRawFd;

use nix::cmsg_space;
use nix::libc::in_pktinfo;
use nix::sys::socket::{
    self, AddressFamily, ControlMessage, ControlMessageOwned, MsgFlags, SockFlag, SockType, SockaddrIn,
    SockaddrIn6, recvmsg, sendmsg, setsockopt, sockopt,
};

/// The wanted size of the receive buffer, in bytes. `net.core.rmem_max` limits it. A server that waits for a
/// CPU must not drop requests, because the tests would blame the network.
const RECEIVE_BUFFER: usize = 4 << 20;

/// A socket that [`serve`] can serve.
pub fn bind(port: u16) -> Result<UdpSocket, String> {
    let socket = UdpSocket::bind(("0.0.0.0", port)).map_err(|error| format!("bind UDP {port}: {error}"))?;
    setsockopt(&socket, sockopt::Ipv4PacketInfo, &true).map_err(|error| format!("IP_PKTINFO: {error}"))?;
    setsockopt(&socket, sockopt::RcvBuf, &RECEIVE_BUFFER).map_err(|error| format!("SO_RCVBUF: {error}"))?;
    Ok(socket)
}

/// Responds to each datagram with the text that `who` returns for its sender, until the process exits.
pub fn serve(socket: &UdpSocket, who: impl Fn(SocketAddr) -> String) {
    loop {
        match receive(socket) {
            Ok((Some(client), destination)) => {
                if let Err(error) = send(
                    socket,
                    who(SocketAddr::V4(client.into())).as_bytes(),
                    client,
                    destination,
                ) {
                    eprintln!("answer to {client}: {error}");
                }
            }
            // UDP always names the sender.
            Ok((None, _)) => {}
            Err(error) => eprintln!("receive: {error}"),
        }
    }
}

/// Replies to IPv6 datagrams until an error occurs. The route chooses the source address of a reply.
pub fn serve_ipv6(port: u16, who: impl Fn(SocketAddr) -> String) -> std::io::Result<()> {
    let fd = socket::socket(AddressFamily::Inet6, SockType::Datagram, SockFlag::empty(), None)?;
    setsockopt(&fd, sockopt::Ipv6V6Only, &true)?;
    socket::bind(
        fd.as_raw_fd(),
        &SockaddrIn6::from(SocketAddrV6::new(Ipv6Addr::UNSPECIFIED, port, 0, 0)),
    )?;
    let socket = UdpSocket::from(fd);
    loop {
        let (_, client) = socket.recv_from(&mut [0; 2048])?;
        if let Err(error) = socket.send_to(who(client).as_bytes(), client) {
            eprintln!("answer to {client}: {error}");
        }
    }
}

/// Receives a datagram. Returns its sender and, if known, its destination address. The content is ignored.
fn receive(socket: &UdpSocket) -> nix::Result<(Option<SockaddrIn>, Option<in_pktinfo>)> {
    let mut bytes = [0; 2048];
    let mut buffers = [IoSliceMut::new(&mut bytes)];
    let mut control = cmsg_space!(in_pktinfo);
    let flags = MsgFlags::empty();
    let message = recvmsg::<SockaddrIn>(socket.as_raw_fd(), &mut buffers, Some(&mut control), flags)?;
    let destination = message.cmsgs()?.find_map(|part| match part {
        ControlMessageOwned::Ipv4PacketInfo(destination) => Some(destination),
        _ => None,
    });
    Ok((message.address, destination))
}

fn send(
    socket: &UdpSocket,
    text: &[u8],
    client: SockaddrIn,
    destination: Option<in_pktinfo>,
) -> nix::Result<()> {
    // The route chooses the interface.
    let from = destination.map(|destination| in_pktinfo {
        ipi_ifindex: 0,
        ..destination
    });
    let from: Vec<ControlMessage<'_>> = from.iter().map(ControlMessage::Ipv4PacketInfo).collect();
    sendmsg(
        socket.as_raw_fd(),
        &[IoSlice::new(text)],
        &from,
        MsgFlags::empty(),
        Some(&client),
    )?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_source_is_request_destination() {
        let server = bind(0).unwrap();
        let port = server.local_addr().unwrap().port();
        std::thread::spawn(move || serve(&server, |client| client.to_string()));
        let client = UdpSocket::bind("127.0.0.1:0").unwrap();
        client
            .set_read_timeout(Some(std::time::Duration::from_secs(5)))
            .unwrap();
        // A connected socket takes nothing from another address.
        client.connect(("127.0.0.9", port)).unwrap();
        client.send(b"who?").unwrap();
        let mut buffer = [0; 64];
        let length = client.recv(&mut buffer).unwrap();
        assert_eq!(
            &buffer[..length],
            client.local_addr().unwrap().to_string().as_bytes()
        );
    }
}
