//! The UDP socket of a user-space device. It passes up to 64 kB of datagrams in one system call
//! (`UDP_SEGMENT`, `UDP_GRO`), or one datagram if the kernel or the route does not support that.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, ControlMessage, ControlMessageOwned, MsgFlags, SockFlag, SockType, SockaddrStorage, bind,
    getsockopt, recvmsg, sendmsg, setsockopt, socket, sockopt,
};
use skep_common::chain;

/// The size of the socket's send buffer and of its receive buffer, in bytes.
const SOCKET_BUFFER_SIZE: usize = 4 << 20;
/// The max number of datagrams in a batch: the lowest `UDP_MAX_SEGMENTS` of any kernel.
const MAX_SEGMENTS: usize = 64;
/// The max size of a batch, in bytes. With its headers, a batch must fit into 64 KiB.
const MAX_BATCH_LEN: usize = 65_000;

/// A socket that never blocks. It drops the datagrams that it cannot send.
pub struct Udp {
    socket: UdpSocket,
    /// The port is 0 until the socket is bound.
    local: SocketAddr,
    max_segments: usize,
    /// The destination of `batch`, and the length of its first datagram.
    pending: Option<(SocketAddr, usize)>,
    /// Datagrams of equal length. The last one may be shorter.
    batch: Vec<u8>,
}

/// Describes the datagrams that [`Udp::receive`] wrote into its buffer.
pub struct Received {
    pub from: SocketAddr,
    pub length: usize,
    /// The length of each datagram except the last one. It is never 0.
    pub segment_size: usize,
}

impl Udp {
    /// Opens a socket that will be bound to `address`, so that peers see that address as the source.
    pub fn open(address: IpAddr) -> io::Result<Self> {
        let family = match address {
            IpAddr::V4(_) => AddressFamily::Inet,
            IpAddr::V6(_) => AddressFamily::Inet6,
        };
        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let socket = UdpSocket::from(socket(family, SockType::Datagram, flags, None)?);
        // Only root may exceed `net.core.rmem_max`, whose default holds just a few batches.
        setsockopt(&socket, sockopt::RcvBufForce, &SOCKET_BUFFER_SIZE)
            .or_else(|_| setsockopt(&socket, sockopt::RcvBuf, &SOCKET_BUFFER_SIZE))?;
        setsockopt(&socket, sockopt::SndBufForce, &SOCKET_BUFFER_SIZE)
            .or_else(|_| setsockopt(&socket, sockopt::SndBuf, &SOCKET_BUFFER_SIZE))?;
        if let Err(error) = setsockopt(&socket, sockopt::UdpGroSegment, &true) {
            tracing::info!(error = %chain(&error), "the tunnel receives datagrams one by one");
        }
        let max_segments = match getsockopt(&socket, sockopt::UdpGsoSegment) {
            Ok(_) => MAX_SEGMENTS,
            Err(error) => {
                tracing::info!(error = %chain(&error), "the tunnel sends datagrams one by one");
                1
            }
        };
        Ok(Self {
            socket,
            local: SocketAddr::new(address, 0),
            max_segments,
            pending: None,
            batch: Vec::new(),
        })
    }

    pub fn port(&self) -> u16 {
        self.local.port()
    }

    /// Listens on `port`, or on a free port if `port` is 0. After a failure, the previous port stays open.
    pub fn listen(&mut self, port: u16) -> io::Result<()> {
        if self.port() == 0 {
            let local = SockaddrStorage::from(SocketAddr::new(self.local.ip(), port));
            bind(self.socket.as_raw_fd(), &local)?;
            self.local = self.socket.local_addr()?;
        } else if self.port() != port {
            let mut replacement = Self::open(self.local.ip())?;
            replacement.listen(port)?;
            *self = replacement;
        }
        Ok(())
    }

    /// Reads datagrams of one sender. Returns `None` if none is waiting.
    pub fn receive(&self, buffer: &mut [u8]) -> io::Result<Option<Received>> {
        let mut control = nix::cmsg_space!(libc::c_int);
        let mut buffers = [IoSliceMut::new(buffer)];
        let socket = self.socket.as_raw_fd();
        let flags = MsgFlags::empty();
        let message = match recvmsg::<SockaddrStorage>(socket, &mut buffers, Some(&mut control[..]), flags) {
            Err(Errno::EAGAIN) => return Ok(None),
            result => result?,
        };
        let segment_size = message.cmsgs()?.find_map(|control| match control {
            ControlMessageOwned::UdpGroSegments(size) => usize::try_from(size).ok(),
            _ => None,
        });
        let from = message.address.as_ref().and_then(to_socket_address);
        Ok(Some(Received {
            from: from.ok_or(Errno::EAFNOSUPPORT)?,
            length: message.bytes,
            segment_size: segment_size.unwrap_or(message.bytes).max(1),
        }))
    }

    /// Sends a datagram that is not empty, at the latest in the next [`Self::flush`].
    pub fn send(&mut self, to: SocketAddr, datagram: &[u8]) {
        // Sending would bind the socket to a random port.
        if self.port() == 0 {
            return;
        }
        let fits = self.pending.is_some_and(|(destination, size)| {
            destination == to
                && datagram.len() <= size
                && self.batch.len().is_multiple_of(size)
                && self.batch.len() + datagram.len() <= MAX_BATCH_LEN.min(size * self.max_segments)
        });
        if !fits {
            self.flush();
            self.pending = Some((to, datagram.len()));
        }
        self.batch.extend_from_slice(datagram);
    }

    pub fn flush(&mut self) {
        let Some((to, size)) = self.pending.take() else {
            return;
        };
        // The kernel refuses a batch if the path's MTU is too small, if IPsec applies, or if the NIC cannot
        // compute checksums. All of these depend on the route, so each batch gets its own attempt.
        if self.batch.len() == size || self.send_batch(to, size).is_err() {
            let send = |datagram: &[u8]| self.socket.send_to(datagram, to).map(drop);
            if let Err(error) = self.batch.chunks(size).try_for_each(send) {
                tracing::debug!(%to, error = %chain(&error), "cannot send to a peer");
            }
        }
        self.batch.clear();
    }

    fn send_batch(&self, to: SocketAddr, size: usize) -> nix::Result<usize> {
        sendmsg(
            self.socket.as_raw_fd(),
            &[IoSlice::new(&self.batch)],
            &[ControlMessage::UdpGsoSegments(&(size as u16))],
            MsgFlags::empty(),
            Some(&SockaddrStorage::from(to)),
        )
    }
}

impl AsFd for Udp {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

fn to_socket_address(address: &SockaddrStorage) -> Option<SocketAddr> {
    let ipv4 = address.as_sockaddr_in().map(|ipv4| SocketAddr::from(*ipv4));
    ipv4.or_else(|| address.as_sockaddr_in6().map(|ipv6| SocketAddr::from(*ipv6)))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn listening() -> Udp {
        let mut udp = Udp::open(Ipv4Addr::LOCALHOST.into()).unwrap();
        udp.listen(0).unwrap();
        udp
    }

    #[test]
    fn batches_keep_boundaries_and_destinations() {
        let lengths = [
            &[32, 1400, 1400, 100, 100, 1400, 1500][..],
            &[64; 70],
            &[1472; 46],
        ]
        .concat();
        let datagrams = lengths.into_iter().zip(0_u8..);
        let datagrams: Vec<_> = datagrams.map(|(length, byte)| vec![byte; length]).collect();
        let (first, second) = datagrams.split_at(40);
        let mut sender = listening();
        let receivers = [(listening(), first), (listening(), second)];
        for (receiver, datagrams) in &receivers {
            for datagram in *datagrams {
                sender.send(receiver.local, datagram);
            }
        }
        sender.flush();

        let mut buffer = vec![0; 1 << 16];
        for (receiver, expected) in receivers {
            let timeout = std::time::Duration::from_secs(20);
            receiver.socket.set_nonblocking(false).unwrap();
            receiver.socket.set_read_timeout(Some(timeout)).unwrap();
            let mut arrived = Vec::new();
            let mut reads = 0;
            while arrived.len() < expected.len() {
                let received = receiver.receive(&mut buffer).unwrap().expect("a datagram");
                assert_eq!(received.from, sender.local);
                let chunks = buffer[..received.length].chunks(received.segment_size);
                arrived.extend(chunks.map(<[u8]>::to_vec));
                reads += 1;
            }
            assert_eq!(arrived, expected);
            assert!(reads < 10, "{reads} reads");
        }
    }
}
