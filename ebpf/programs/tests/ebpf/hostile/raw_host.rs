//! Sends any IPv4 packet from a network namespace, and receives all packets that reach its sockets.

use std::io::{ErrorKind, Read};
use std::net::{Ipv4Addr, SocketAddr};

use socket2::{Domain, Protocol, Socket, Type};

use crate::netns::NetNs;
use crate::packets::{ICMP, TCP, UDP};

/// An IPv4 packet, as a kernel reads it. Checksums are ignored, because packets between veths have none.
#[derive(Clone, Debug)]
pub struct Packet {
    pub protocol: u8,
    pub source: Ipv4Addr,
    pub destination: Ipv4Addr,
    /// For ICMP, the type and the code.
    pub ports: [u16; 2],
    pub payload: Vec<u8>,
}

impl Packet {
    fn read(ip: &[u8]) -> Option<Self> {
        let address = |at: usize| Some(Ipv4Addr::from(*ip.get(at..)?.first_chunk::<4>()?));
        let transport = ip.get(usize::from(ip.first()? & 15) * 4..)?;
        let [a, b, c, d] = *transport.first_chunk::<4>()?;
        let protocol = *ip.get(9)?;
        let header = if protocol == TCP { 20 } else { 8 };
        Some(Self {
            protocol,
            source: address(12)?,
            destination: address(16)?,
            ports: match protocol {
                ICMP => [a, b].map(u16::from),
                _ => [[a, b], [c, d]].map(u16::from_be_bytes),
            },
            payload: transport.get(header..).unwrap_or_default().to_vec(),
        })
    }

    /// Returns the packet that this ICMP error quotes.
    pub fn quoted(&self) -> Option<Self> {
        let is_error = self.protocol == ICMP && [3, 11, 12].contains(&self.ports[0]);
        Self::read(&self.payload).filter(|_| is_error)
    }
}

pub struct RawHost {
    sender: Socket,
    receivers: [Socket; 3],
}

impl RawHost {
    pub fn open(space: &NetNs) -> Self {
        let socket = |protocol: i32| {
            let socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::from(protocol)));
            let socket = socket.expect("a raw socket");
            socket.set_nonblocking(true).expect("a socket option");
            socket
        };
        space.run(|| Self {
            sender: socket(libc::IPPROTO_RAW),
            receivers: [TCP, UDP, ICMP].map(|protocol| socket(protocol.into())),
        })
    }

    pub fn send(&self, ip: &[u8]) {
        let destination = SocketAddr::from(([ip[16], ip[17], ip[18], ip[19]], 0));
        match self.sender.send_to(ip, &destination.into()) {
            Ok(_) => {}
            // Random destinations may have no route, and packets to an unknown neighbour fill the buffer.
            Err(error) if error.kind() == ErrorKind::NetworkUnreachable => {}
            Err(error) if matches!(error.raw_os_error(), Some(libc::EAGAIN | libc::ENOBUFS)) => {}
            Err(error) => panic!("send to {destination}: {error}"),
        }
    }

    pub fn receive(&self) -> Option<Packet> {
        let mut buffer = [0; 2048];
        self.receivers
            .iter()
            .find_map(|mut socket| match socket.read(&mut buffer) {
                Ok(length) => Packet::read(&buffer[..length]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => None,
                Err(error) => panic!("receive: {error}"),
            })
    }
}
