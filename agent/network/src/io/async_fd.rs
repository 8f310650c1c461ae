//! Registers a file or another crate's socket with tokio, so that a task can wait for its events.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// # Errors
/// When tokio cannot watch the socket.
pub fn register_readable<S: AsRawFd + Into<OwnedFd>>(socket: S) -> io::Result<AsyncFd<S>> {
    register(socket, Interest::READABLE)
}

/// # Errors
/// When tokio cannot watch the file.
pub fn register<F: AsRawFd + Into<OwnedFd>>(file: F, interest: Interest) -> io::Result<AsyncFd<F>> {
    // SAFETY: the file owns its descriptor, and the descriptor never changes.
    #[expect(unsafe_code, reason = "tokio cannot verify that the descriptor stays valid")]
    let file = unsafe { AsyncFd::register_with_interest(file, interest) }?;
    Ok(file)
}
