//! A client's socket, with or without TLS. Also handles closing the socket while the client is still sending.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio_rustls::server::TlsStream;

use super::link::Link;

/// The longest time for which a client's remaining bytes are read and discarded.
const PATIENCE: Duration = Duration::from_secs(2);
/// The most bytes that are read and discarded.
const ENOUGH: u64 = 1 << 20;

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

/// Reads what the client still sends, and then closes the socket. The connection counts for its client (`link`) until then.
///
/// If the socket were closed at once, the kernel would answer the rest with a reset, and the client would lose the answer that it has
/// not read yet: "connection reset" in place of "413 Content Too Large".
pub fn linger(socket: Socket, link: Arc<Link>) {
    let Ok(runtime) = Handle::try_current() else {
        return;
    };
    runtime.spawn(async move {
        let mut stream = match socket {
            Socket::Plain(stream) => stream,
            Socket::Tls(stream) => stream.into_inner().0,
        };
        // Whatever goes wrong here, the connection is closed at the end.
        stream.shutdown().await.ok();
        let rest = &mut stream.take(ENOUGH);
        tokio::time::timeout(PATIENCE, tokio::io::copy(rest, &mut tokio::io::sink()))
            .await
            .ok();
        drop(link);
    });
}
