//! Creates, reads and writes a TUN device. A user-space WireGuard device exchanges packets with the kernel
//! through this TUN device.

use std::io::{self, IoSliceMut};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;

use gotatun::packet::{Ip, Packet, PacketBufPool};
use gotatun::tun::{IpRecv, IpSend, MtuWatcher};
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl, open};
use nix::sys::stat::Mode;
use nix::sys::uio::readv;
use nix::unistd::write;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// The max number of packets that are read before yielding to other tasks.
const MAX_BATCH_SIZE: usize = 64;
/// The max size of an IP packet, in bytes.
const MAX_PACKET_SIZE: usize = 65_535;

nix::ioctl_readwrite_bad!(set_interface, libc::TUNSETIFF, libc::ifreq);

/// Creates a TUN device in the network namespace of the calling thread. The device exists as long as the
/// descriptor is open.
///
/// # Errors
/// Fails if /dev/net/tun is missing or not accessible, or if another process holds a device of that name.
pub fn create(name: &str) -> io::Result<OwnedFd> {
    let device = open("/dev/net/tun", OFlag::O_RDWR | OFlag::O_CLOEXEC, Mode::empty())?;
    // SAFETY: `ifreq` contains only plain numbers and bytes, so all zeros is a valid value.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    if name.len() >= request.ifr_name.len() {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    for (to, from) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *to = from as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI) as libc::c_short;
    // SAFETY: the kernel reads and writes one ifreq, which outlives the call.
    unsafe { set_interface(device.as_raw_fd(), &raw mut request) }?;
    Ok(device)
}

/// Reads and writes the packets of a TUN device.
#[derive(Clone)]
pub struct Tun {
    device: Arc<AsyncFd<OwnedFd>>,
    /// A scratch buffer for the part of a packet that does not fit into a pool buffer.
    overflow: Vec<u8>,
}

impl Tun {
    /// Wraps an open TUN device. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Fails if the descriptor cannot be polled.
    pub fn new(device: OwnedFd) -> io::Result<Self> {
        let flags = OFlag::from_bits_retain(fcntl(&device, FcntlArg::F_GETFL)?);
        fcntl(&device, FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK))?;
        // SAFETY: the descriptor is owned, so no other code closes it.
        let device = unsafe { AsyncFd::register(device) }?;
        Ok(Self {
            device: Arc::new(device),
            overflow: vec![0; MAX_PACKET_SIZE],
        })
    }
}

impl IpSend for Tun {
    fn send(&mut self, packet: Packet<Ip>) -> impl Future<Output = io::Result<()>> + Send {
        let bytes = packet.into_bytes();
        async move {
            let written = self
                .device
                .async_io(Interest::WRITABLE, |device| Ok(write(device, &bytes)?));
            written.await.map(drop)
        }
    }
}

impl IpRecv for Tun {
    async fn recv<'a>(
        &'a mut self,
        pool: &mut PacketBufPool,
    ) -> io::Result<impl Iterator<Item = Packet<Ip>> + Send + 'a> {
        let Self { device, overflow } = self;
        let mut packets = Vec::new();
        device
            .async_io(Interest::READABLE, |device| {
                while packets.len() < MAX_BATCH_SIZE {
                    match read_packet(device, pool, overflow) {
                        Ok(packet) => packets.push(packet),
                        Err(Errno::EAGAIN) if !packets.is_empty() => break,
                        Err(error) => return Err(error.into()),
                    }
                }
                Ok(())
            })
            .await?;
        // Drop anything that is not an IP packet.
        Ok(packets.into_iter().filter_map(|packet| packet.try_into_ip().ok()))
    }

    /// Reports an unlimited MTU. The MTU only limits WireGuard's padding, and no limit is needed: packets are
    /// padded to a multiple of 16 bytes, and the device's real MTU is such a multiple.
    fn mtu(&self) -> MtuWatcher {
        MtuWatcher::new(u16::MAX)
    }
}

fn read_packet(device: &OwnedFd, pool: &PacketBufPool, overflow: &mut [u8]) -> Result<Packet, Errno> {
    let mut packet = pool.get();
    let capacity = packet.len();
    let length = readv(
        device,
        &mut [IoSliceMut::new(&mut packet), IoSliceMut::new(overflow)],
    )?;
    packet.truncate(length);
    if let Some(overflow_len) = length.checked_sub(capacity) {
        packet.buf_mut().extend_from_slice(&overflow[..overflow_len]);
    }
    Ok(packet)
}
