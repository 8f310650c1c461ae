//! Opens TCP listeners, accepts connections, and decides what happens when accepting fails.

use std::fmt::Debug;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream};
use tokio::task::{JoinSet, yield_now};
use tokio::time::sleep;

use crate::error_chain::chain;

/// The delay after a failed accept. The most likely cause is that no file descriptor is left.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A listening socket, TCP or Unix.
pub trait Listener: Debug {
    type Connection;

    fn try_accept(&self) -> impl Future<Output = io::Result<Self::Connection>> + Send;
}

impl Listener for TcpListener {
    type Connection = (TcpStream, SocketAddr);

    async fn try_accept(&self) -> io::Result<Self::Connection> {
        self.accept().await
    }
}

impl Listener for UnixListener {
    type Connection = UnixStream;

    async fn try_accept(&self) -> io::Result<UnixStream> {
        Ok(self.accept().await?.0)
    }
}

/// Opens a TCP listener. Connections in TIME_WAIT do not hold up a restart.
///
/// # Errors
/// Fails if the port is in use, for example.
pub fn listen(address: SocketAddr, backlog: u32) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(backlog)
}

/// Waits for a connection. Failures are logged, and retried after a delay. Cancelling this future loses no
/// connection.
pub async fn next_connection<L: Listener>(listener: &L) -> L::Connection {
    loop {
        match listener.try_accept().await {
            Ok(connection) => return connection,
            // The client closed the connection before it was accepted.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
            Err(error) => tracing::warn!(error = %chain(&error), ?listener, "accept a connection"),
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Spawns a handler in `tasks` for each connection, until this future is dropped. The handler gets the stream
/// and the client's address. The stream has `TCP_NODELAY`: a response's second write would otherwise wait for the
/// client's delayed ACK, for 40 ms.
pub async fn accept<F>(
    listener: &TcpListener,
    tasks: &mut JoinSet<()>,
    mut handler: impl FnMut(TcpStream, IpAddr) -> F,
) -> !
where
    F: Future<Output = ()> + Send + 'static,
{
    loop {
        tokio::select! {
            Some(done) = tasks.join_next() => {
                if let Err(error) = done {
                    tracing::error!(error = %chain(&error), "the task of a connection failed");
                }
            }
            (stream, client) = next_connection(listener) => {
                if let Err(error) = stream.set_nodelay(true) {
                    tracing::warn!(error = %chain(&error), "set TCP_NODELAY");
                }
                tasks.spawn(handler(stream, client.ip().to_canonical()));
                // Let the other async tasks run. During a flood, a connection that was evicted to make room
                // then closes before the next connection is accepted.
                yield_now().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use tokio::time::timeout;

    use super::*;

    /// Counts attempts. The first three find no file descriptor.
    impl Listener for Cell<u32> {
        type Connection = ();

        fn try_accept(&self) -> impl Future<Output = io::Result<()>> + Send {
            ready(match self.replace(self.get() + 1) {
                0..3 => Err(io::Error::other("too many open files")),
                _ => Ok(()),
            })
        }
    }

    #[tokio::test]
    async fn handlers_write_without_delay() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (sender, mut received) = tokio::sync::mpsc::unbounded_channel();
        let handler = |stream: TcpStream, _| {
            sender.send(stream.nodelay().unwrap()).unwrap();
            ready(())
        };
        let mut tasks = JoinSet::new();
        tokio::select! {
            _ = accept(&listener, &mut tasks, handler) => {}
            has_no_delay = received.recv() => assert_eq!(has_no_delay, Some(true)),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn accept_retries_after_delay() {
        let attempts = Cell::new(0);
        assert!(
            timeout(RETRY_DELAY / 2, next_connection(&attempts))
                .await
                .is_err()
        );
        assert_eq!(attempts.get(), 1);
        next_connection(&attempts).await;
        assert_eq!(attempts.get(), 4);
    }
}
