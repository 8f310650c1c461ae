//! Raw sockets that send and receive ARP packets for floating IPs. `floating_ip/core/announce.rs` builds and
//! schedules the packets.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsRawFd;

use nix::sys::socket::{LinkAddr, MsgFlags, recvfrom, sendto};
use socket2::{Domain, Protocol, Socket, Type};

use crate::floating_ip::core::announce::ETHERTYPE_ARP;

#[derive(Debug, thiserror::Error)]
pub enum RawSocketError {
    #[error("open a raw socket for ARP: {0}")]
    Open(#[source] io::Error),
    #[error("send an ARP packet on interface {interface}: {source}")]
    Send { interface: usize, source: nix::Error },
    #[error("receive ARP packets: {0}")]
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

    /// Opens a socket that also receives the ARP packets of all interfaces.
    ///
    /// # Errors
    /// The socket cannot be opened.
    pub fn receiver() -> Result<Self, RawSocketError> {
        Self::open(Some(Protocol::from(i32::from(ETHERTYPE_ARP.to_be()))))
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
    pub fn receive(&self, buffer: &mut [u8]) -> Result<Option<(usize, u32)>, RawSocketError> {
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
