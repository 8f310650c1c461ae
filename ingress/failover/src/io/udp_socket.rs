//! Sends and receives the probes' UDP packets. Reads queued packets from the kernel even before the async
//! runtime has noticed them. Otherwise, this node would overlook these packets after its process has stalled
//! briefly, and would consider other nodes dead. See `probe_handle.rs` for the port.

use std::io;
use std::net::SocketAddr;

use tokio::io::Interest;
use tokio::net::UdpSocket;

/// A UDP socket that bypasses tokio's readiness cache. After a stall, timers fire before tokio has polled the
/// kernel, so a tokio socket would appear empty.
pub struct Datagrams {
    kernel: std::net::UdpSocket,
    runtime: UdpSocket,
}

impl Datagrams {
    /// Wraps the socket, which must be in non-blocking mode.
    pub fn new(socket: std::net::UdpSocket) -> io::Result<Self> {
        Ok(Self {
            kernel: socket.try_clone()?,
            runtime: UdpSocket::from_std(socket)?,
        })
    }

    /// Waits until the socket is readable. Wakeups may be spurious.
    pub async fn readable(&self) -> io::Result<()> {
        self.runtime.readable().await
    }

    /// Receives a datagram, and returns its length and sender. Fails with `WouldBlock` if there is none.
    pub fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        // Tokio must see `WouldBlock` to clear its readiness flag, so read through `try_io`. If the flag is
        // not set, `try_io` skips the closure, and the socket is read directly below.
        let mut was_ready = false;
        let received = self.runtime.try_io(Interest::READABLE, || {
            was_ready = true;
            self.kernel.recv_from(buffer)
        });
        if was_ready {
            received
        } else {
            self.kernel.recv_from(buffer)
        }
    }

    pub fn send(&self, bytes: &[u8], to: SocketAddr) -> io::Result<usize> {
        self.kernel.send_to(bytes, to)
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::time::Duration;

    use super::*;

    fn pair() -> (Datagrams, std::net::UdpSocket, SocketAddr) {
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_nonblocking(true).unwrap();
        let address = socket.local_addr().unwrap();
        let sender = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        (Datagrams::new(socket).unwrap(), sender, address)
    }

    #[tokio::test]
    async fn receives_before_the_runtime_has_polled() {
        let (datagrams, sender, address) = pair();
        let mut buffer = [0; 8];
        let nothing = datagrams.receive(&mut buffer).unwrap_err();
        assert_eq!(nothing.kind(), ErrorKind::WouldBlock);
        // Nothing is awaited from here on.
        sender.send_to(b"probe", address).unwrap();
        assert_eq!(datagrams.receive(&mut buffer).unwrap().0, 5);
    }

    #[tokio::test]
    async fn drained_socket_is_not_readable() {
        let (datagrams, sender, address) = pair();
        let mut buffer = [0; 8];
        sender.send_to(b"probe", address).unwrap();
        datagrams.readable().await.unwrap();
        while datagrams.receive(&mut buffer).is_ok() {}
        let wait = tokio::time::timeout(Duration::from_millis(50), datagrams.readable());
        assert!(wait.await.is_err(), "readable with nothing to read");
    }
}
