//! Checks whether the data plane of a silent node still works, by sending an echo packet (as in BFD) to its
//! probe port. The node's eBPF program reflects the packet without the agent. On an interface without the
//! program, the kernel sends "port unreachable" while the port is closed. The reflected packet and the ICMP
//! error both count as a reply. `core/host_liveness.rs` interprets the replies.
//!
//! Echo packets use a separate socket, because a pending ICMP error makes the next call on the socket fail,
//! even if that call sends to another host.

use std::io::{ErrorKind, IoSliceMut};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;

use nix::sys::socket::{ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, setsockopt, sockopt};
use skep_common::chain;
use skep_ebpf_common::ECHO_PAYLOAD;
use tracing::debug;

use crate::io::send_buffer;

/// The max number of echo replies that one call reads. The same limit applies separately to ICMP errors.
const BATCH: usize = 256;

pub struct EchoSocket {
    socket: UdpSocket,
}

impl EchoSocket {
    pub fn bind(address: IpAddr) -> std::io::Result<Self> {
        let socket = UdpSocket::bind((address, 0))?;
        socket.set_nonblocking(true)?;
        send_buffer::enlarge(&socket)?;
        match address {
            IpAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4RecvErr, &true)?,
            IpAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvErr, &true)?,
        }
        Ok(Self { socket })
    }

    pub fn send(&self, address: SocketAddr) {
        let mut sent = self.socket.send_to(&ECHO_PAYLOAD, address);
        if sent.is_err() {
            // A send can fail with the pending ICMP error of an earlier echo packet, so retry once.
            sent = self.socket.send_to(&ECHO_PAYLOAD, address);
        }
        if let Err(error) = sent {
            debug!(%address, error = %chain(&error), "send an echo packet to a silent peer");
        }
    }

    /// Returns the hosts that have replied since the last call.
    pub fn responders(&self) -> Vec<SocketAddr> {
        let mut responders = self.refused();
        let mut payload = [0; ECHO_PAYLOAD.len() + 1];
        for _ in 0..BATCH {
            match self.socket.recv_from(&mut payload) {
                Ok((length, from)) if payload[..length] == ECHO_PAYLOAD => responders.push(from),
                Ok((length, from)) => debug!(%from, length, "not an echo reply"),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                // An ICMP error has just arrived. The next call reads it from the error queue.
                Err(error) => debug!(error = %chain(&error), "read an echo reply"),
            }
        }
        responders
    }

    fn refused(&self) -> Vec<SocketAddr> {
        let mut refused = Vec::new();
        for _ in 0..BATCH {
            let mut byte = [0];
            let mut iov = [IoSliceMut::new(&mut byte)];
            let mut control = nix::cmsg_space!(libc::sock_extended_err, libc::sockaddr_in6);
            let flags = MsgFlags::MSG_ERRQUEUE | MsgFlags::MSG_DONTWAIT;
            let received =
                recvmsg::<SockaddrStorage>(self.socket.as_raw_fd(), &mut iov, Some(&mut control), flags);
            let message = match received {
                Ok(message) => message,
                Err(errno) => {
                    let error = std::io::Error::from(errno);
                    if error.kind() != ErrorKind::WouldBlock {
                        debug!(error = %chain(&error), "read the echo socket's error queue");
                    }
                    break;
                }
            };
            // The address is the echo packet's destination.
            let Some(to) = message.address.as_ref().and_then(socket_address) else {
                continue;
            };
            let is_refusal = message.cmsgs().is_ok_and(|mut all| {
                all.any(|cmsg| {
                    matches!(cmsg, ControlMessageOwned::Ipv4RecvErr(error, _)
                        | ControlMessageOwned::Ipv6RecvErr(error, _)
                        if error.ee_errno == libc::ECONNREFUSED as u32)
                })
            });
            if is_refusal {
                refused.push(to);
            }
        }
        refused
    }
}

pub fn socket_address(address: &SockaddrStorage) -> Option<SocketAddr> {
    let v4 = address.as_sockaddr_in().copied().map(SocketAddr::from);
    let v6 = address.as_sockaddr_in6().copied().map(SocketAddr::from);
    v4.or(v6)
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};
    use std::time::Duration;

    use super::*;

    #[test]
    fn port_unreachable_counts_as_a_reply() {
        check_port_unreachable(Ipv4Addr::LOCALHOST.into());
    }

    #[test]
    fn icmpv6_port_unreachable_counts_as_a_reply() {
        check_port_unreachable(Ipv6Addr::LOCALHOST.into());
    }

    fn check_port_unreachable(loopback: IpAddr) {
        let echo_socket = EchoSocket::bind(loopback).unwrap();
        let agent = UdpSocket::bind((loopback, 0)).unwrap();
        let here = agent.local_addr().unwrap();
        echo_socket.send(here);
        std::thread::sleep(Duration::from_millis(50));
        assert_eq!(echo_socket.responders(), []);
        drop(agent);
        echo_socket.send(here);
        std::thread::sleep(Duration::from_millis(50));
        echo_socket.send(here);
        assert!(echo_socket.responders().contains(&here));
    }

    #[test]
    fn only_a_returned_echo_is_a_response() {
        let echo_socket = EchoSocket::bind([127, 0, 0, 1].into()).unwrap();
        let node = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = node.local_addr().unwrap();
        echo_socket.send(address);
        let mut echo = [0; ECHO_PAYLOAD.len()];
        let (_, sender) = node.recv_from(&mut echo).unwrap();
        node.send_to(b"something else", sender).unwrap();
        node.send_to(&echo, sender).unwrap();
        std::thread::sleep(Duration::from_millis(50));
        assert_eq!(echo_socket.responders(), [address]);
    }
}
