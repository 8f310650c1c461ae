//! The loop that accepts TCP connections, and what it does when accepting fails.

use std::convert::Infallible;
use std::net::IpAddr;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinSet, yield_now};
use tokio::time::sleep;

/// After a failed accept. Most likely, no file descriptor is left.
const PAUSE: Duration = Duration::from_millis(100);

/// Runs `talk` for each connection as a task in `tasks`, until this future is dropped. `talk` gets the client's address, by which it
/// takes a [`Place`](crate::Place).
pub async fn accept<F>(
    listener: &TcpListener,
    tasks: &mut JoinSet<()>,
    mut talk: impl FnMut(TcpStream, IpAddr) -> F,
) -> Infallible
where
    F: Future<Output = ()> + Send + 'static,
{
    loop {
        tokio::select! {
            Some(done) = tasks.join_next() => {
                if let Err(error) = done {
                    tracing::error!(%error, "the task of a connection failed");
                }
            }
            accepted = listener.accept() => match accepted {
                Ok((stream, client)) => {
                    tasks.spawn(talk(stream, client.ip().to_canonical()));
                    // In a flood, the connection that has lost its place must close before the next one is accepted.
                    yield_now().await;
                }
                Err(error) => {
                    let address = listener.local_addr().ok();
                    tracing::warn!(%error, ?address, "accept a connection");
                    sleep(PAUSE).await;
                }
            },
        }
    }
}
