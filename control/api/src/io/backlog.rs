//! Closes a listening socket without losing the clients that wait in its backlog. A plain close would reset
//! their connections, and the clients would get an empty response.

use std::io;
use std::net::Shutdown;
use std::os::fd::AsFd;

use tokio::net::{UnixListener, UnixStream};

/// Refuses new connections, and returns those that were waiting to be accepted.
pub fn close(listener: UnixListener) -> io::Result<Vec<UnixStream>> {
    let listener = listener.into_std()?;
    // After shutdown(2), Linux refuses new connections to a Unix socket but keeps its accept queue. The
    // socket is wrapped in a `UnixStream` because a listener has no `shutdown` method.
    let socket = std::os::unix::net::UnixStream::from(listener.as_fd().try_clone_to_owned()?);
    socket.shutdown(Shutdown::Read)?;
    let mut waiting = Vec::new();
    loop {
        match listener.accept() {
            Ok((stream, _)) => {
                stream.set_nonblocking(true)?;
                waiting.push(UnixStream::from_std(stream)?);
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(waiting),
            Err(error) => return Err(error),
        }
    }
}
