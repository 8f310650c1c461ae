//! Creates, reads and writes a TUN device. A user-space WireGuard device exchanges packets with the kernel
//! through this TUN device. With offloads, one system call passes up to 64 kB of a TCP stream.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl, open};
use nix::sys::stat::Mode;
use nix::sys::uio::writev;
use nix::unistd::read;
use skep_common::chain;

use crate::core::merge::Merger;
use crate::core::split::split;
use crate::core::virtio::{GSO_NONE, HEADER_LEN, Header};

/// The offload for TCP inside VXLAN, from `linux/if_tun.h` of Linux 6.17.
const TUN_F_UDP_TUNNEL_GSO: libc::c_uint = 0x80;

nix::ioctl_readwrite_bad!(set_interface, libc::TUNSETIFF, libc::ifreq);
nix::ioctl_write_ptr_bad!(set_header_size, libc::TUNSETVNETHDRSZ, libc::c_int);
nix::ioctl_write_int_bad!(set_offloads, libc::TUNSETOFFLOAD);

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
    request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI | libc::IFF_VNET_HDR) as libc::c_short;
    // SAFETY: the kernel reads and writes one ifreq, which outlives the call.
    unsafe { set_interface(device.as_raw_fd(), &raw mut request) }?;
    Ok(device)
}

/// Reads and writes the packets of a TUN device. No method blocks.
pub struct Tun {
    device: OwnedFd,
    /// `None` without offloads.
    merger: Option<Merger>,
}

impl Tun {
    /// Wraps a device that [`create`] returned.
    ///
    /// # Errors
    /// Fails if the descriptor is not a TUN device.
    pub fn new(device: OwnedFd) -> io::Result<Self> {
        let size = HEADER_LEN as libc::c_int;
        // SAFETY: the kernel reads one integer, which outlives the call.
        unsafe { set_header_size(device.as_raw_fd(), &raw const size) }?;
        let flags = OFlag::from_bits_retain(fcntl(&device, FcntlArg::F_GETFL)?);
        fcntl(&device, FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK))?;
        Ok(Self { device, merger: None })
    }

    /// Turns the offloads on. Returns `false` if the kernel lacks them, and so segments all packets itself.
    ///
    /// # Errors
    /// Fails if the device is gone.
    pub fn enable_offloads(&mut self) -> io::Result<bool> {
        let offloads = libc::TUN_F_CSUM | libc::TUN_F_TSO4 | libc::TUN_F_TSO6 | TUN_F_UDP_TUNNEL_GSO;
        // SAFETY: the argument is a number, so the kernel accesses no memory of this process.
        match unsafe { set_offloads(self.device.as_raw_fd(), offloads as libc::c_int) } {
            Ok(_) => self.merger = Some(Merger::default()),
            Err(Errno::EINVAL) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(self.merger.is_some())
    }

    /// Reads one packet into `buffer`, and calls `emit` with each of its segments. Returns the number of
    /// bytes read, or `None` if no packet is waiting. Fails if the device is gone.
    pub(crate) fn read(&self, buffer: &mut [u8], emit: impl FnMut(&[u8])) -> io::Result<Option<usize>> {
        let length = match read(&self.device, buffer) {
            Ok(length) => length.min(buffer.len()),
            Err(Errno::EAGAIN | Errno::EINTR) => return Ok(None),
            // The kernel has dropped a packet whose offloads the header cannot express.
            Err(error @ Errno::EINVAL) => {
                tracing::debug!(error = %chain(&error), "cannot read a packet from the TUN device");
                return Ok(Some(0));
            }
            Err(error) => return Err(error.into()),
        };
        if let Some((header, packet)) = buffer[..length].split_first_chunk::<HEADER_LEN>()
            && let Err(error) = split(&Header::decode(header), packet, emit)
        {
            tracing::debug!(error = %chain(&error), "dropped a packet from the TUN device");
        }
        Ok(Some(length))
    }

    /// Passes a packet to the kernel, at the latest in the next [`Self::flush`].
    pub(crate) fn write(&mut self, packet: &[u8]) {
        match &mut self.merger {
            Some(merger) => merger.push(packet, |header, packet| deliver(&self.device, header, packet)),
            None => deliver(&self.device, &Header::default(), packet),
        }
    }

    pub(crate) fn flush(&mut self) {
        if let Some(merger) = &mut self.merger {
            merger.flush(|header, packet| deliver(&self.device, header, packet));
        }
    }
}

impl AsFd for Tun {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.device.as_fd()
    }
}

/// Writes a packet, or drops it if the kernel refuses, as it does while the device is down.
fn deliver(device: &OwnedFd, header: &Header, packet: &[u8]) {
    match writev(device, &[IoSlice::new(&header.encode()), IoSlice::new(packet)]) {
        Ok(_) => {}
        // Kernels differ in how they validate the header. A stream must not stall because of that.
        Err(Errno::EINVAL) if header.gso_type != GSO_NONE => {
            let each = |segment: &[u8]| deliver(device, &Header::default(), segment);
            if let Err(error) = split(header, packet, each) {
                tracing::debug!(error = %chain(&error), "dropped a merged packet");
            }
        }
        Err(error) => tracing::debug!(error = %chain(&error), "cannot write a packet to the TUN device"),
    }
}
