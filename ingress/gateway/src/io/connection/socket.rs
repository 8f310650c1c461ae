//! A client's socket, with or without TLS. Also handles closing the socket while the client is still sending.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio_rustls::server::TlsStream;

use super::shared_state::ConnectionState;

/// How long a closing connection keeps reading and discarding what the client still sends.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of bytes that a closing connection reads and discards.
const MAX_LINGER_BYTES: u64 = 1 << 20;

#[derive(Debug)]
pub enum Socket {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl Socket {
    pub fn tcp(&self) -> &TcpStream {
        match self {
            Socket::Plain(stream) => stream,
            Socket::Tls(stream) => stream.get_ref().0,
        }
    }
}

/// Discards what the client still sends, and then closes the socket. Until then, the connection still counts
/// against the client's limit.
///
/// If the socket were closed at once, the kernel would reply to further data with a reset. The client would
/// lose the unread response, and see "connection reset" instead of "413 Content Too Large".
pub fn linger(socket: Socket, state: Arc<ConnectionState>) {
    let Ok(runtime) = Handle::try_current() else {
        return;
    };
    runtime.spawn(async move {
        let mut stream = match socket {
            Socket::Plain(stream) => stream,
            Socket::Tls(stream) => stream.into_inner().0,
        };
        // Errors are ignored, because the connection is closed anyway.
        stream.shutdown().await.ok();
        let rest = &mut stream.take(MAX_LINGER_BYTES);
        tokio::time::timeout(LINGER_TIMEOUT, tokio::io::copy(rest, &mut tokio::io::sink()))
            .await
            .ok();
        drop(state);
    });
}
