//! Sends and receives the probes' UDP packets. See `probe_handle.rs` for the port.
//!
//! Two sockets share the port, and the kernel sorts the datagrams by their flag (socket(7),
//! `SO_ATTACH_REUSEPORT_CBPF`). The thread waits only for the socket of urgent datagrams. It reads both
//! whenever it wakes, and the kernel's time stamps tell when each datagram has arrived.

use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::time::{Duration, SystemTime};

use nix::errno::Errno;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, setsockopt, sockopt};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::Interest;

use crate::core::detector::STARVED_AFTER;
use crate::core::message::{FLAGS_OFFSET, MAX_LEN, URGENT_FLAG};
use crate::io::echo::socket_address;
use crate::io::send_buffer;

/// The size of each socket's receive buffer in bytes, which the kernel doubles. It holds a reply from each
/// of several thousand nodes. Memory is used only while datagrams wait.
const RECEIVE_BUFFER: usize = 4 << 20;
/// The max number of datagrams to read from each socket before the timers run.
const BATCH: usize = 512;

/// Instructions of classic BPF (linux/bpf_common.h).
const LOAD_BYTE: u16 = 0x30;
const AND: u16 = 0x54;
const RETURN_ACCUMULATOR: u16 = 0x16;

/// The bound sockets, in non-blocking mode.
pub struct Sockets {
    routine: UdpSocket,
    urgent: UdpSocket,
}

impl Sockets {
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        let routine = open(address)?;
        send_buffer::enlarge(&routine)?;
        // The first socket is bound without `SO_REUSEPORT`, so that a second agent cannot share the port.
        routine.bind(&address.into())?;
        routine.set_reuse_port(true)?;
        let urgent = open(address)?;
        urgent.set_reuse_port(true)?;
        urgent.bind(&routine.local_addr()?)?;
        // The program returns the number of a socket, in the order of binding. It returns 0 for a datagram
        // that is too short.
        let mut program = [
            (LOAD_BYTE, FLAGS_OFFSET as u32),
            (AND, u32::from(URGENT_FLAG)),
            (RETURN_ACCUMULATOR, 0),
        ]
        .map(|(code, k)| libc::sock_filter {
            code,
            jt: 0,
            jf: 0,
            k,
        });
        let filter = libc::sock_fprog {
            len: program.len() as u16,
            filter: program.as_mut_ptr(),
        };
        setsockopt(&urgent, sockopt::AttachReusePortCbpf, &filter)?;
        Ok(Self {
            routine: routine.into(),
            urgent: urgent.into(),
        })
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.routine.local_addr()
    }
}

fn open(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    // Without `CAP_NET_ADMIN`, the kernel caps the size at `net.core.rmem_max`.
    match setsockopt(&socket, sockopt::RcvBufForce, &RECEIVE_BUFFER) {
        Err(Errno::EPERM) => socket.set_recv_buffer_size(RECEIVE_BUFFER)?,
        forced => forced?,
    }
    setsockopt(&socket, sockopt::ReceiveTimestampns, &true)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

pub struct Datagram {
    pub bytes: Vec<u8>,
    pub from: SocketAddr,
    /// When the kernel received the datagram. The kernel uses the wall clock for this.
    stamp: Option<SystemTime>,
}

impl Datagram {
    /// How long the datagram has waited. An implausible age counts as none, because the wall clock may have
    /// been set meanwhile. That can delay a suspicion by a round, but never causes one.
    pub fn age(&self, now: SystemTime) -> Duration {
        let age = self.stamp.and_then(|stamp| now.duration_since(stamp).ok());
        age.filter(|age| *age <= STARVED_AFTER).unwrap_or_default()
    }
}

/// The sockets inside a runtime. Reads bypass tokio's readiness cache. After a stall, timers fire before
/// tokio has polled the kernel. A tokio socket would then appear empty, and other nodes would appear dead.
pub struct Datagrams {
    sockets: Sockets,
    /// A copy of the urgent socket.
    runtime: tokio::net::UdpSocket,
}

impl Datagrams {
    pub fn new(sockets: Sockets) -> io::Result<Self> {
        let runtime = tokio::net::UdpSocket::from_std(sockets.urgent.try_clone()?)?;
        Ok(Self { sockets, runtime })
    }

    /// Waits for an urgent datagram. Wakeups may be spurious.
    pub async fn urgent_arrival(&self) -> io::Result<()> {
        self.runtime.readable().await
    }

    /// Fills `datagrams` with the waiting datagrams in the order of their arrival, even if it then fails.
    /// Returns whether more may be waiting.
    pub fn receive(&self, datagrams: &mut Vec<Datagram>) -> io::Result<bool> {
        // The detector ignores a datagram that was overtaken. So the urgent socket is read last: whatever was
        // sent before a routine datagram is then read with it.
        let routine = read_batch(datagrams, || read(&self.sockets.routine));
        let urgent = read_batch(datagrams, || self.read_urgent());
        datagrams.sort_by_key(|datagram| datagram.stamp);
        Ok(routine? | urgent?)
    }

    fn read_urgent(&self) -> io::Result<Datagram> {
        // Tokio must see `WouldBlock` to clear its readiness flag, so read through `try_io`. If the flag is
        // not set, `try_io` skips the closure, and the socket is read directly below.
        let mut was_ready = false;
        let received = self.runtime.try_io(Interest::READABLE, || {
            was_ready = true;
            read(&self.sockets.urgent)
        });
        if was_ready {
            received
        } else {
            read(&self.sockets.urgent)
        }
    }

    pub fn send(&self, bytes: &[u8], to: SocketAddr) -> io::Result<usize> {
        self.sockets.routine.send_to(bytes, to)
    }
}

/// Returns whether the batch is full.
fn read_batch(datagrams: &mut Vec<Datagram>, next: impl Fn() -> io::Result<Datagram>) -> io::Result<bool> {
    for _ in 0..BATCH {
        match next() {
            Ok(datagram) => datagrams.push(datagram),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
            Err(error) => return Err(error),
        }
    }
    Ok(true)
}

fn read(socket: &UdpSocket) -> io::Result<Datagram> {
    // The buffer is one byte longer than any valid datagram. An oversized datagram is then still too long
    // after the kernel has truncated it.
    let mut buffer = [0; MAX_LEN + 1];
    let mut iov = [IoSliceMut::new(&mut buffer)];
    let mut control = nix::cmsg_space!(libc::timespec);
    let message = recvmsg::<SockaddrStorage>(
        socket.as_raw_fd(),
        &mut iov,
        Some(&mut control),
        MsgFlags::empty(),
    )?;
    let from = message.address.as_ref().and_then(socket_address);
    let from = from.ok_or_else(|| io::Error::other("a datagram has no sender"))?;
    let stamp = message.cmsgs()?.find_map(|cmsg| match cmsg {
        ControlMessageOwned::ScmTimestampns(time) => SystemTime::UNIX_EPOCH.checked_add(Duration::from(time)),
        _ => None,
    });
    let length = message.bytes;
    Ok(Datagram {
        bytes: buffer[..length].to_vec(),
        from,
        stamp,
    })
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

    use super::*;

    const LOOPBACKS: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
    const ROUTINE: &[u8] = &[0; FLAGS_OFFSET + 1];
    const URGENT: &[u8] = &[URGENT_FLAG; FLAGS_OFFSET + 1];
    const TOO_SHORT: &[u8] = &[URGENT_FLAG; FLAGS_OFFSET];

    /// Returns the receiver, and a socket that is connected to it.
    fn pair(loopback: IpAddr) -> (Datagrams, UdpSocket) {
        let sockets = Sockets::bind((loopback, 0).into()).unwrap();
        let sender = UdpSocket::bind((loopback, 0)).unwrap();
        sender.connect(sockets.local_addr().unwrap()).unwrap();
        (Datagrams::new(sockets).unwrap(), sender)
    }

    fn drain(datagrams: &Datagrams) -> Vec<Datagram> {
        let mut received = Vec::new();
        assert!(!datagrams.receive(&mut received).unwrap());
        received
    }

    #[tokio::test]
    async fn receives_before_the_runtime_has_polled() {
        let (datagrams, sender) = pair(LOOPBACKS[0]);
        assert!(drain(&datagrams).is_empty());
        // Nothing is awaited from here on.
        sender.send(URGENT).unwrap();
        sender.send(ROUTINE).unwrap();
        let received = drain(&datagrams);
        assert_eq!(received.len(), 2);
        assert!(received.iter().all(|datagram| datagram.stamp.is_some()));
    }

    #[tokio::test]
    async fn only_an_urgent_datagram_wakes() {
        for loopback in LOOPBACKS {
            let (datagrams, sender) = pair(loopback);
            sender.send(URGENT).unwrap();
            let wait = tokio::time::timeout(Duration::from_secs(30), datagrams.urgent_arrival());
            wait.await.unwrap().unwrap();
            assert_eq!(drain(&datagrams)[0].bytes, URGENT);
            sender.send(ROUTINE).unwrap();
            sender.send(TOO_SHORT).unwrap();
            let wait = tokio::time::timeout(Duration::from_millis(50), datagrams.urgent_arrival());
            assert!(wait.await.is_err(), "woken without an urgent datagram");
            assert_eq!(drain(&datagrams).len(), 2);
        }
    }

    #[test]
    fn second_agent_cannot_share_the_port() {
        let first = Sockets::bind((LOOPBACKS[0], 0).into()).unwrap();
        let second = Sockets::bind(first.local_addr().unwrap());
        assert_eq!(second.err().map(|error| error.kind()), Some(ErrorKind::AddrInUse));
    }

    #[test]
    fn a_step_of_the_wall_clock_does_not_age_a_datagram() {
        let at = |ms| SystemTime::UNIX_EPOCH + Duration::from_millis(ms);
        let datagram = Datagram {
            bytes: Vec::new(),
            from: (LOOPBACKS[0], 1).into(),
            stamp: Some(at(5000)),
        };
        let ages = [5080, 4000, 6000].map(|now| datagram.age(at(now)).as_millis());
        assert_eq!(ages, [80, 0, 0]);
    }
}
