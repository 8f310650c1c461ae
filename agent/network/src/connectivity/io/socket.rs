//! Sockets for test packets. Nodes use these packets to test the path that overlay traffic takes. The packets
//! leave as VXLAN packets, and come in through the VXLAN device. `core/frame.rs` defines their
//! format.

use std::io::{self, Read};
use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use skep_common::FileError;
use skep_ebpf_loader::ETHERTYPE_TEST;
use socket2::Socket;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::connectivity::core::frame::PathKind;
use crate::io::async_fd::subscribe_ethertype;
use crate::io::namespace::Namespace;

/// The size of the receive buffer in bytes. It is large, because a manager of a large swarm gets many
/// responses at once.
const RECV_BUFFER_SIZE: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum TestSocketError {
    #[error("open a packet socket for tests of the network: {0}")]
    Packets(#[source] io::Error),
    #[error("open a UDP socket on {address} for tests of the network: {source}")]
    Udp { address: IpAddr, source: io::Error },
    #[error("receive tests of the network: {0}")]
    Receive(#[source] io::Error),
    #[error(transparent)]
    Namespace(#[from] FileError),
}

pub struct TestSocket {
    receiver: AsyncFd<Socket>,
    plain: UdpSocket,
    /// The socket in the namespace of encrypted networks.
    tunnel: UdpSocket,
    port: u16,
}

impl TestSocket {
    /// `address` is this node's address for packets between nodes. `port` is the UDP port that tests are sent
    /// to.
    ///
    /// # Errors
    /// When a socket cannot be opened.
    pub fn open(address: IpAddr, port: u16, namespace: &Namespace) -> Result<Self, TestSocketError> {
        let any = Ipv4Addr::UNSPECIFIED.into();
        Ok(Self {
            receiver: subscribe_ethertype(ETHERTYPE_TEST, RECV_BUFFER_SIZE)
                .map_err(TestSocketError::Packets)?,
            plain: open_udp_socket(address)?,
            tunnel: namespace.run(|| open_udp_socket(any))??,
            port,
        })
    }

    /// # Errors
    /// When the kernel refuses the packet.
    pub fn send(&self, path: PathKind, to: IpAddr, bytes: &[u8]) -> io::Result<()> {
        let socket = match path {
            PathKind::Plain => &self.plain,
            PathKind::Tunnel => &self.tunnel,
        };
        socket.send_to(bytes, (to, self.port)).map(|_| ())
    }

    /// Receives the next test frame into `buffer`, starting at the Ethernet header. Returns the frame's
    /// length.
    ///
    /// # Errors
    /// When the socket fails.
    pub async fn receive(&self, buffer: &mut [u8]) -> Result<usize, TestSocketError> {
        let received = self
            .receiver
            .async_io(Interest::READABLE, |mut socket| socket.read(buffer));
        received.await.map_err(TestSocketError::Receive)
    }
}

fn open_udp_socket(address: IpAddr) -> Result<UdpSocket, TestSocketError> {
    let bound = UdpSocket::bind((address, 0)).and_then(|socket| {
        socket.set_nonblocking(true)?;
        Ok(socket)
    });
    bound.map_err(|source| TestSocketError::Udp { address, source })
}
