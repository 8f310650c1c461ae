//! Checks whether the data plane of a silent node still works, by sending a *knock* to its probe port. The node's eBPF program sends
//! the knock back, whatever its agent does. Where no program sees the knock (on an interface without Ethernet), the
//! host's kernel refuses it while the port is closed. Both count as an answer, which `core/hosts.rs` interprets.
//!
//! Knocks are sent from a separate socket. The reason is that a pending refusal makes the socket's next call fail, even if that call
//! is for another host.

use std::io::{ErrorKind, IoSliceMut};
use std::net::{IpAddr, SocketAddr, SocketAddrV4, UdpSocket};
use std::os::fd::AsRawFd;

use nix::sys::socket::{ControlMessageOwned, MsgFlags, SockaddrIn, recvmsg, setsockopt, sockopt};
use skep_ebpf_common::KNOCK;
use skep_plumbing::chain;
use tracing::debug;

use crate::io::send_buffer;

/// The most answers of each kind that one call reads.
const BATCH: usize = 256;

pub struct Knocker {
    socket: UdpSocket,
}

impl Knocker {
    pub fn bind(address: IpAddr) -> std::io::Result<Self> {
        let socket = UdpSocket::bind((address, 0))?;
        socket.set_nonblocking(true)?;
        send_buffer::enlarge(&socket)?;
        if address.is_ipv4() {
            setsockopt(&socket, sockopt::Ipv4RecvErr, &true)?;
        }
        Ok(Self { socket })
    }

    pub fn knock(&self, address: SocketAddr) {
        let mut sent = self.socket.send_to(&KNOCK, address);
        if sent.is_err() {
            // The error was the refusal of an earlier knock.
            sent = self.socket.send_to(&KNOCK, address);
        }
        if let Err(error) = sent {
            debug!(%address, error = %chain(&error), "knock at a silent peer");
        }
    }

    /// Who has answered since the last call.
    pub fn answered(&self) -> Vec<SocketAddr> {
        let mut answered = self.refused();
        let mut payload = [0; KNOCK.len() + 1];
        for _ in 0..BATCH {
            match self.socket.recv_from(&mut payload) {
                Ok((length, from)) if payload[..length] == KNOCK => answered.push(from),
                Ok((length, from)) => debug!(%from, length, "not the answer to a knock"),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                // A refusal has just arrived. The next call reads it from the queue of errors.
                Err(error) => debug!(error = %chain(&error), "read the answer to a knock"),
            }
        }
        answered
    }

    fn refused(&self) -> Vec<SocketAddr> {
        let mut refused = Vec::new();
        for _ in 0..BATCH {
            let mut byte = [0];
            let mut iov = [IoSliceMut::new(&mut byte)];
            let mut control = nix::cmsg_space!(libc::sock_extended_err, libc::sockaddr_in);
            let flags = MsgFlags::MSG_ERRQUEUE | MsgFlags::MSG_DONTWAIT;
            let received =
                recvmsg::<SockaddrIn>(self.socket.as_raw_fd(), &mut iov, Some(&mut control), flags);
            let message = match received {
                Ok(message) => message,
                Err(errno) => {
                    let error = std::io::Error::from(errno);
                    if error.kind() != ErrorKind::WouldBlock {
                        debug!(error = %chain(&error), "read who refused a knock");
                    }
                    break;
                }
            };
            // The name is where the knock went to.
            let Some(to) = message.address else { continue };
            let is_refusal = message.cmsgs().is_ok_and(|mut all| {
                all.any(|one| {
                    matches!(one, ControlMessageOwned::Ipv4RecvErr(error, _)
                        if error.ee_errno == libc::ECONNREFUSED as u32)
                })
            });
            if is_refusal {
                refused.push(SocketAddrV4::new(to.ip(), to.port()).into());
            }
        }
        refused
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_kernel_refuses_for_an_agent_that_is_away() {
        let knocker = Knocker::bind([127, 0, 0, 1].into()).unwrap();
        let agent = UdpSocket::bind("127.0.0.1:0").unwrap();
        let here = agent.local_addr().unwrap();
        knocker.knock(here);
        std::thread::sleep(Duration::from_millis(50));
        assert_eq!(knocker.answered(), []);
        drop(agent);
        knocker.knock(here);
        std::thread::sleep(Duration::from_millis(50));
        knocker.knock(here);
        assert!(knocker.answered().contains(&here));
    }

    #[test]
    fn only_a_knock_that_comes_back_is_an_answer() {
        let knocker = Knocker::bind([127, 0, 0, 1].into()).unwrap();
        let node = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = node.local_addr().unwrap();
        knocker.knock(address);
        let mut knock = [0; KNOCK.len()];
        let (_, sender) = node.recv_from(&mut knock).unwrap();
        node.send_to(b"something else", sender).unwrap();
        node.send_to(&knock, sender).unwrap();
        std::thread::sleep(Duration::from_millis(50));
        assert_eq!(knocker.answered(), [address]);
    }
}
