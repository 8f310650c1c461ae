//! Passes the listening sockets from the supervisor to a worker, and notifies the supervisor when the worker
//! is ready.
//!
//! The worker's standard input is a Unix socket. The supervisor sends one message on it, with the listening
//! sockets attached (SCM_RIGHTS). The message has one letter per socket: `h` for HTTP, `s` for HTTPS. The
//! worker sends `r` as soon as it is accepting connections, and repeats it as its heartbeat. An old
//! supervisor may start a newer worker, so this protocol must not change.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::TcpListener;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};

/// The maximum number of file descriptors that the kernel allows in one message.
pub const MAX_FDS: usize = 253;
pub const READY: u8 = b'r';

const CMSG_SPACE: usize = rustix::cmsg_space!(ScmRights(MAX_FDS));

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Http,
    Https,
}

#[derive(Debug)]
pub struct Listener {
    pub protocol: Protocol,
    pub socket: TcpListener,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("sending the sockets to a worker failed")]
    Send(#[source] io::Error),
    #[error("standard input has no sockets: a worker is started by the gateway's supervisor, not by hand")]
    Receive(#[source] io::Error),
    #[error("the supervisor sent something other than sockets")]
    InvalidMessage,
}

/// Sends the sockets to a worker.
pub fn send(channel: &UnixStream, listeners: &[Listener]) -> Result<(), Error> {
    let letters = listeners.iter().map(|listener| match listener.protocol {
        Protocol::Http => b'h',
        Protocol::Https => b's',
    });
    let letters: Vec<u8> = letters.collect();
    let sockets: Vec<BorrowedFd<'_>> = listeners.iter().map(|listener| listener.socket.as_fd()).collect();
    let mut space = [MaybeUninit::uninit(); CMSG_SPACE];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    if !ancillary.push(SendAncillaryMessage::ScmRights(&sockets)) {
        return Err(Error::InvalidMessage);
    }
    let sent = sendmsg(
        channel,
        &[IoSlice::new(&letters)],
        &mut ancillary,
        SendFlags::NOSIGNAL,
    );
    sent.map(drop).map_err(|error| Error::Send(error.into()))
}

/// Receives the sockets from the supervisor. Also returns the control socket, on which the worker sends
/// [`READY`].
pub fn receive() -> Result<(Vec<Listener>, UnixStream), Error> {
    let channel = io::stdin().as_fd().try_clone_to_owned().map_err(Error::Receive)?;
    let mut letters = [0; MAX_FDS];
    let mut space = [MaybeUninit::uninit(); CMSG_SPACE];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let message = recvmsg(
        &channel,
        &mut [IoSliceMut::new(&mut letters)],
        &mut ancillary,
        RecvFlags::CMSG_CLOEXEC,
    );
    let message = message.map_err(|error| Error::Receive(error.into()))?;
    let mut sockets: Vec<OwnedFd> = Vec::new();
    for message in ancillary.drain() {
        if let RecvAncillaryMessage::ScmRights(more) = message {
            sockets.extend(more);
        }
    }
    if sockets.is_empty() || sockets.len() != message.bytes {
        return Err(Error::InvalidMessage);
    }
    let listeners = letters.iter().zip(sockets).map(|(letter, socket)| {
        let protocol = if *letter == b's' {
            Protocol::Https
        } else {
            Protocol::Http
        };
        Listener {
            protocol,
            socket: socket.into(),
        }
    });
    Ok((listeners.collect(), channel.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    // What `receive` does is tested with real workers in `tests/`.
    #[test]
    fn too_many_sockets_are_an_error() {
        let (line, _other) = UnixStream::pair().unwrap();
        let listener = || Listener {
            protocol: Protocol::Http,
            socket: TcpListener::bind("127.0.0.1:0").unwrap(),
        };
        let listeners: Vec<_> = std::iter::repeat_with(listener).take(MAX_FDS + 1).collect();
        assert!(send(&line, &listeners).is_err());
        send(&line, &listeners[..MAX_FDS]).unwrap();
    }
}
