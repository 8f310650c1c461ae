//! Serves the dashboard: TLS, HTTP, and their limits. `serve/limits.rs` limits the number and lifetime of
//! connections, and `core/allowlist.rs` decides which API requests are allowed.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use skep_common::{accept, chain};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use crate::core::token::Key;
use crate::io::tls::{self, CertificateError, CertificateLookup};
use handler::{Server, handle_request};
use limits::{ConnectionLimiter, ConnectionPermit};

mod handler;
mod limits;
#[cfg(test)]
mod tests;

/// The max number of concurrent streams of an HTTP/2 connection.
const MAX_STREAMS: u32 = 64;
/// The timeout for reading a request's headers. It also applies to ping responses.
const READ_TIMEOUT: Duration = Duration::from_secs(15);
/// How often an idle HTTP/2 client is pinged.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// How long in-flight responses may take to finish when a connection without a valid token is closed.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);
/// The max size of the headers of an HTTP/1 request, in bytes. It leaves room for the cookies of other
/// services on the same host, which browsers also send to the dashboard.
const MAX_HEADER_SIZE: usize = 64 << 10;

/// The server's settings, which the agent supplies.
#[derive(Clone)]
pub struct Settings {
    /// The default certificate and its key. Anyone who has them can also create access links.
    pub pem: String,
    /// Looks up browser-trusted certificates, which exist for some host names.
    pub lookup_certificate: CertificateLookup,
    /// Whether links may allow changes at all.
    pub allows_changes: bool,
    /// The Unix socket of this node's API.
    pub api: PathBuf,
}

/// Opens the listener. The address need not be on this host yet, because floating IPs move between hosts.
///
/// # Errors
/// Fails if the port is in use, for example.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    match address {
        SocketAddr::V4(_) => socket.set_freebind_v4(true)?,
        SocketAddr::V6(_) => socket.set_freebind_v6(true)?,
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(1024)?;
    TcpListener::from_std(socket.into())
}

/// Serves the dashboard until this future is dropped, which ends all connections.
///
/// # Errors
/// Fails if the certificate cannot be used.
pub async fn serve(listener: TcpListener, settings: Settings) -> Result<!, CertificateError> {
    let acceptor = TlsAcceptor::from(tls::config(&settings.pem, settings.lookup_certificate)?);
    let server = Arc::new(Server {
        key: Key::new(&settings.pem),
        allows_changes: settings.allows_changes,
        api: settings.api,
    });
    let limiter = ConnectionLimiter::default();
    let handle = |stream, client| {
        let permit = Arc::new(limiter.acquire(client));
        let connection = serve_connection(Arc::clone(&server), Arc::clone(&permit), acceptor.clone(), stream);
        async move {
            tokio::select! {
                biased;
                () = permit.evicted() => {}
                () = permit.expired(LINGER_TIMEOUT) => {}
                () = connection => {}
            }
        }
    };
    accept(&listener, &mut JoinSet::new(), handle).await
}

async fn serve_connection(
    server: Arc<Server>,
    permit: Arc<ConnectionPermit>,
    acceptor: TlsAcceptor,
    stream: TcpStream,
) {
    let Ok(stream) = acceptor.accept(stream).await else {
        // Failed handshakes are normal: a browser that does not trust the certificate closes the connection.
        return;
    };
    let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
    let service = service_fn(|request| {
        let server = Arc::clone(&server);
        let permit = Arc::clone(&permit);
        async move { Ok::<_, !>(handle_request(&server, &permit, request).await) }
    });
    let stream = TokioIo::new(stream);
    let result = if is_http2 {
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .max_concurrent_streams(MAX_STREAMS)
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(READ_TIMEOUT);
        let connection = builder.serve_connection(stream, service);
        run(connection, &permit, http2::Connection::graceful_shutdown).await
    } else {
        let mut builder = http1::Builder::new();
        builder
            .timer(TokioTimer::new())
            .header_read_timeout(READ_TIMEOUT)
            .max_buf_size(MAX_HEADER_SIZE);
        let connection = builder.serve_connection(stream, service);
        run(connection, &permit, http1::Connection::graceful_shutdown).await
    };
    if let Err(error) = result {
        tracing::debug!(error = %chain(&error), "a connection to the dashboard ended");
    }
}

/// Serves a connection. When the connection expires, `close` starts a graceful shutdown. A browser that is
/// still loading the page then reconnects.
async fn run<C: Future>(
    connection: C,
    permit: &ConnectionPermit,
    close: impl FnOnce(Pin<&mut C>),
) -> C::Output {
    let mut connection = pin!(connection);
    tokio::select! {
        ended = &mut connection => return ended,
        () = permit.expired(Duration::ZERO) => close(connection.as_mut()),
    }
    connection.await
}
