//! Raw sockets that send and receive ARP and neighbour discovery for floating IPs.
//! `floating_ip/core/announce.rs` builds and schedules the packets.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::time::Duration;

use nix::sys::socket::{LinkAddr, MsgFlags, recvfrom, sendto};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use tokio::time::Instant;

use crate::floating_ip::core::announce::{
    ADVERTISEMENT, ADVERTISEMENT_FRAME_LEN, ETHERTYPE_ARP, ETHERTYPE_IPV6, ICMPV6, REPLY, parse_reply,
};

/// The max number of frames that one call reads from a socket. It exceeds what a socket's buffer holds.
const BATCH: usize = 1024;
/// A socket that has sent nothing for this long is closed. It exceeds the longest pause between two probes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum RawSocketError {
    #[error("open a raw socket for ARP or neighbour discovery: {0}")]
    Open(#[source] io::Error),
    #[error("send a raw packet on interface {interface}: {source}")]
    Send { interface: usize, source: nix::Error },
    #[error("receive raw packets: {0}")]
    Receive(#[source] nix::Error),
    #[error("list the interfaces: {0}")]
    Devices(#[source] nix::Error),
}

/// A packet socket that never blocks.
#[derive(Debug)]
pub struct RawSocket(Socket);

impl RawSocket {
    /// Opens a socket that only sends.
    ///
    /// # Errors
    /// The socket cannot be opened.
    pub fn sender() -> Result<Self, RawSocketError> {
        Self::open(None)
    }

    /// Opens a socket that also receives the ARP replies of all interfaces.
    fn arp_receiver() -> Result<Self, RawSocketError> {
        Self::filtered(ETHERTYPE_ARP, &[(21, REPLY)])
    }

    /// Opens a socket that also receives the neighbour advertisements of all interfaces.
    fn advertisement_receiver() -> Result<Self, RawSocketError> {
        Self::filtered(ETHERTYPE_IPV6, &[(20, ICMPV6), (54, ADVERTISEMENT)])
    }

    /// Opens a socket for the frames that have each of these bytes at its offset. Without the filter, other
    /// traffic would fill the socket's buffer, and replies would be lost.
    fn filtered(ethertype: u16, bytes: &[(u32, u8)]) -> Result<Self, RawSocketError> {
        // The opcodes of classic BPF (linux/bpf_common.h).
        const LOAD_BYTE: u16 = 0x30;
        const JUMP_IF_EQUAL: u16 = 0x15;
        const RETURN: u16 = 0x06;

        let mut program = Vec::new();
        for &(offset, value) in bytes {
            program.push(SockFilter::new(LOAD_BYTE, 0, 0, offset));
            program.push(SockFilter::new(JUMP_IF_EQUAL, 1, 0, value.into()));
            program.push(SockFilter::new(RETURN, 0, 0, 0));
        }
        program.push(SockFilter::new(RETURN, 0, 0, u32::MAX));
        let socket = Self::open(Some(Protocol::from(i32::from(ethertype.to_be()))))?;
        socket.0.attach_filter(&program).map_err(RawSocketError::Open)?;
        Ok(socket)
    }

    fn open(protocol: Option<Protocol>) -> Result<Self, RawSocketError> {
        let socket = Socket::new(Domain::PACKET, Type::RAW, protocol).map_err(RawSocketError::Open)?;
        socket.set_nonblocking(true).map_err(RawSocketError::Open)?;
        Ok(Self(socket))
    }

    /// # Errors
    /// The kernel refuses the frame. A full queue is also an error: the call never blocks.
    pub fn send(&self, device: &LinkAddr, frame: &[u8]) -> Result<(), RawSocketError> {
        match sendto(self.0.as_raw_fd(), frame, device, MsgFlags::MSG_DONTWAIT) {
            Ok(_) => Ok(()),
            Err(source) => Err(RawSocketError::Send {
                interface: device.ifindex(),
                source,
            }),
        }
    }

    /// Returns the next frame's length and interface index, or `None` if no frame is queued.
    ///
    /// # Errors
    /// The socket reports an error.
    fn receive(&self, buffer: &mut [u8]) -> Result<Option<(usize, u32)>, RawSocketError> {
        match recvfrom::<LinkAddr>(self.0.as_raw_fd(), buffer) {
            Ok((length, from)) => {
                let interface = from.and_then(|from| u32::try_from(from.ifindex()).ok());
                Ok(Some((length, interface.unwrap_or(0))))
            }
            Err(nix::Error::EAGAIN) => Ok(None),
            Err(error) => Err(RawSocketError::Receive(error)),
        }
    }
}

/// An ARP reply or a neighbour advertisement.
#[derive(Debug, Clone, Copy)]
pub struct Reply {
    pub ifindex: u32,
    pub address: IpAddr,
    pub mac: [u8; 6],
}

/// Asks for neighbours' addresses, and collects the replies. The socket of each address family is opened when
/// it is first needed.
#[derive(Debug, Default)]
pub struct NeighbourSockets {
    /// Each socket has the time of its last use.
    v4: Option<(RawSocket, Instant)>,
    v6: Option<(RawSocket, Instant)>,
}

impl NeighbourSockets {
    /// Sends a frame that asks for `target`.
    ///
    /// # Errors
    /// The socket cannot be opened, or the kernel refuses the frame.
    pub fn send(&mut self, device: &LinkAddr, target: IpAddr, frame: &[u8]) -> Result<(), RawSocketError> {
        let slot = if target.is_ipv4() {
            &mut self.v4
        } else {
            &mut self.v6
        };
        let socket = match slot.take() {
            Some((socket, _)) => socket,
            None if target.is_ipv4() => RawSocket::arp_receiver()?,
            None => RawSocket::advertisement_receiver()?,
        };
        let (socket, _) = slot.insert((socket, Instant::now()));
        socket.send(device, frame)
    }

    /// Closes the sockets that are no longer used. While the IPv6 socket is open, the kernel runs its filter
    /// for every IPv6 packet that the host receives.
    pub fn close_idle(&mut self) {
        for slot in [&mut self.v4, &mut self.v6] {
            if let Some(idle) = slot.take_if(|(_, used)| used.elapsed() >= IDLE_TIMEOUT) {
                // Closing a packet socket waits for an RCU grace period, and the caller must not block.
                tokio::task::spawn_blocking(move || drop(idle));
            }
        }
    }

    /// Returns the replies that have arrived since the last call.
    ///
    /// # Errors
    /// A socket reports an error.
    pub fn replies(&self) -> Result<Vec<Reply>, RawSocketError> {
        let mut replies = Vec::new();
        let mut buffer = [0; ADVERTISEMENT_FRAME_LEN];
        for (socket, _) in self.v4.iter().chain(&self.v6) {
            for _ in 0..BATCH {
                let Some((length, ifindex)) = socket.receive(&mut buffer)? else {
                    break;
                };
                if let Some((address, mac)) = parse_reply(&buffer[..length]) {
                    replies.push(Reply {
                        ifindex,
                        address,
                        mac,
                    });
                }
            }
        }
        Ok(replies)
    }
}

/// The link-layer address of every interface, by index, for sending raw packets.
///
/// # Errors
/// When the interfaces cannot be listed.
pub fn devices() -> Result<BTreeMap<u32, LinkAddr>, RawSocketError> {
    let entries = nix::ifaddrs::getifaddrs().map_err(RawSocketError::Devices)?;
    let devices = entries.filter_map(|entry| {
        let device = *entry.address.as_ref()?.as_link_addr()?;
        Some((u32::try_from(device.ifindex()).ok()?, device))
    });
    Ok(devices.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_idle_sockets_are_closed() {
        let open = || {
            Some((
                RawSocket(Socket::new(Domain::UNIX, Type::DGRAM, None).unwrap()),
                Instant::now(),
            ))
        };
        let v6 = open();
        tokio::time::advance(IDLE_TIMEOUT).await;
        let mut sockets = NeighbourSockets { v4: open(), v6 };
        sockets.close_idle();
        assert!(sockets.v4.is_some() && sockets.v6.is_none());
    }
}
