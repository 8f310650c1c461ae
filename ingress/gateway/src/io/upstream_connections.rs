//! Opens and reuses connections to tasks. A task may close a reused connection just as the gateway sends a
//! request on it. If the task cannot have seen the request, the gateway may send the request again, whatever
//! its method.
//!
//! TCP shows whether the task can have seen the request. The task's FIN acknowledges all data that had
//! arrived. If the FIN acknowledges no byte of the request, the task closed the connection before the request
//! came. A reset (RST) proves nothing: the task may have been killed after it read the request.

use std::io::ErrorKind;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use pingora_core::connectors::l4::Connect;
use pingora_core::protocols::l4::ext::get_tcp_info;
use pingora_core::protocols::l4::socket::SocketAddr;
use pingora_core::protocols::l4::stream::Stream;
use pingora_core::protocols::raw_connect::ProxyDigest;
use pingora_core::protocols::{Digest, GetProxyDigest};
use pingora_core::{Error, ErrorType, OrErr, Result};
use socket2::SockRef;
use tokio::net::TcpStream;

/// The timeout for connecting to a task. It allows for SYN retransmissions after 1 s and 3 s.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// The kernel's `TCP_ESTABLISHED` state: neither side has closed the connection.
const ESTABLISHED: u8 = 1;

/// Opens connections to tasks, and lets [`SentRequest`] read their TCP counters.
#[derive(Debug)]
pub struct Dialer {
    /// A fixed size for the socket buffers, in bytes. If `None`, the kernel autotunes them.
    pub buffer_size: Option<usize>,
}

/// A duplicate of the socket's file descriptor. It is needed because pingora closes the original before it
/// reports an error.
#[derive(Debug)]
struct Handle(OwnedFd);

/// A request sent on a reused connection, with the TCP counters from just before it was sent.
#[derive(Debug)]
pub struct SentRequest {
    connection: Arc<ProxyDigest>,
    before: TcpCounters,
}

/// The kernel's TCP counters for a connection.
#[derive(Clone, Copy, Debug)]
struct TcpCounters {
    is_open: bool,
    /// The number of bytes that the peer has acknowledged.
    acknowledged: u64,
    /// The number of bytes received from the task. A FIN counts as one.
    received: u64,
}

#[async_trait]
impl Connect for Dialer {
    async fn connect(&self, address: &SocketAddr) -> Result<Stream> {
        let address = address
            .as_inet()
            .ok_or_else(|| Error::new(ErrorType::ConnectError))?;
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
        let socket = match connected {
            Ok(Ok(socket)) => socket,
            Ok(Err(error)) => {
                let kind = match error.kind() {
                    ErrorKind::ConnectionRefused => ErrorType::ConnectRefused,
                    ErrorKind::TimedOut => ErrorType::ConnectTimedout,
                    ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable => ErrorType::ConnectNoRoute,
                    _ => ErrorType::ConnectError,
                };
                return Error::e_because(kind, "", error);
            }
            Err(_) => return Err(Error::new(ErrorType::ConnectTimedout)),
        };
        if let Some(size) = self.buffer_size {
            let socket = SockRef::from(&socket);
            let fixed = socket
                .set_recv_buffer_size(size)
                .and_then(|()| socket.set_send_buffer_size(size));
            fixed.or_err(ErrorType::ConnectError, "setting the size of buffers")?;
        }
        let handle = socket.as_fd().try_clone_to_owned();
        let handle = Handle(handle.or_err(ErrorType::ConnectError, "no file descriptor is left")?);
        let mut stream = Stream::from(socket);
        // Store the duplicate descriptor in pingora's proxy digest, which lives as long as the connection.
        // That field is meant for upstream proxies, but the gateway uses none.
        let (response, ()) = http::Response::new(()).into_parts();
        stream.set_proxy_digest(ProxyDigest::new(
            Box::new(response.into()),
            Some(Box::new(handle)),
        ));
        Ok(stream)
    }
}

impl SentRequest {
    /// Records the connection's TCP counters. Call this just before the request is sent. Returns `None` if
    /// [`Dialer`] did not open the connection.
    pub fn new(digest: &Digest) -> Option<SentRequest> {
        let connection = digest.proxy_digest.clone()?;
        let before = TcpCounters::read(&connection)?;
        Some(SentRequest { connection, before })
    }

    /// Whether the connection was still open just before the request was sent.
    pub fn was_open(&self) -> bool {
        self.before.is_open
    }

    /// Whether the task closed the connection before any byte of the request arrived.
    pub fn is_undelivered(&self) -> bool {
        let current = TcpCounters::read(&self.connection);
        current.is_some_and(|current| {
            current.acknowledged == self.before.acknowledged && current.received == self.before.received + 1
        })
    }
}

impl TcpCounters {
    fn read(connection: &ProxyDigest) -> Option<TcpCounters> {
        let handle: &Handle = connection.user_data.as_ref()?.downcast_ref()?;
        let info = get_tcp_info(handle.0.as_raw_fd()).ok()?;
        Some(TcpCounters {
            is_open: info.tcpi_state == ESTABLISHED,
            acknowledged: info.tcpi_bytes_acked,
            received: info.tcpi_bytes_received,
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Returns a connection after its first request and response, together with the task's end.
    async fn used() -> (Stream, Digest, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = SocketAddr::Inet(listener.local_addr().unwrap());
        let mut ours = Dialer { buffer_size: None }.connect(&address).await.unwrap();
        let (mut theirs, _) = listener.accept().await.unwrap();
        send(&mut ours, b"first").await;
        theirs.read_exact(&mut [0; 5]).await.unwrap();
        theirs.write_all(b"answer").await.unwrap();
        ours.read_exact(&mut [0; 6]).await.unwrap();
        let digest = Digest {
            proxy_digest: ours.get_proxy_digest(),
            ..Digest::default()
        };
        (ours, digest, theirs)
    }

    async fn send(stream: &mut Stream, bytes: &[u8]) {
        stream.write_all(bytes).await.unwrap();
        stream.flush().await.unwrap();
    }

    /// Waits until the connection is over. pingora has closed its socket then.
    async fn end(mut ours: Stream) {
        ours.read_to_end(&mut Vec::new()).await.ok();
    }

    #[tokio::test]
    async fn request_on_closed_connection_is_undelivered() {
        let (mut ours, digest, theirs) = used().await;
        // For the kernel, it makes no difference whether the request and the close cross on the wire.
        let sent = SentRequest::new(&digest).unwrap();
        drop(theirs);
        send(&mut ours, b"second").await;
        end(ours).await;
        assert!(sent.was_open() && sent.is_undelivered());
    }

    #[tokio::test]
    async fn partly_read_request_counts_as_delivered() {
        for size in [0, 3, 6] {
            let (mut ours, digest, mut theirs) = used().await;
            let sent = SentRequest::new(&digest).unwrap();
            send(&mut ours, b"second").await;
            theirs.readable().await.unwrap();
            theirs.read_exact(&mut vec![0; size]).await.unwrap();
            drop(theirs);
            end(ours).await;
            assert!(!sent.is_undelivered(), "{size} bytes");
        }
    }

    #[tokio::test]
    async fn detects_closed_connection_without_reading() {
        let (_ours, digest, theirs) = used().await;
        drop(theirs);
        assert!(!SentRequest::new(&digest).unwrap().was_open());
    }
}
