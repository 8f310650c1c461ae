//! Registers another crate's socket with tokio, so that a task can wait until the socket is readable.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// # Errors
/// When tokio cannot watch the socket.
pub fn register_readable<S: AsRawFd + Into<OwnedFd>>(socket: S) -> io::Result<AsyncFd<S>> {
    // SAFETY: the socket owns its descriptor, and the descriptor never changes.
    #[expect(unsafe_code, reason = "tokio cannot verify that the descriptor stays valid")]
    let socket = unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) }?;
    Ok(socket)
}
