//! Serves the control socket of a user-space device. It has its own thread, so that a slow client cannot
//! delay packets. The event loop executes the requests, so a device that hangs does not respond.

use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use skep_common::chain;

use super::control_socket::REQUEST_TIMEOUT;
use crate::core::device::DeviceStatus;
use crate::core::uapi::{self, Request};

/// The result of a request. Only [`Request::Get`] returns a status.
pub type Response = io::Result<Option<DeviceStatus>>;

type Call = (Request, SyncSender<Response>);

/// The event loop's end of the server. Its descriptor is readable while a request is waiting.
pub struct ControlServer {
    calls: Receiver<Call>,
    /// Carries one byte for each call.
    signal: PipeReader,
}

impl ControlServer {
    pub fn start(listener: UnixListener) -> io::Result<Self> {
        let (sender, calls) = sync_channel(1);
        let (signal, mut waker) = io::pipe()?;
        std::thread::Builder::new().name("control".into()).spawn(move || {
            for stream in listener.incoming() {
                if let Err(error) = stream.and_then(|stream| serve(stream, &sender, &mut waker)) {
                    tracing::warn!(error = %chain(&error), "a request on the tunnel's control socket failed");
                }
            }
        })?;
        Ok(Self { calls, signal })
    }

    /// Waits for a request, and responds with the result of `execute`. Fails if the thread has ended.
    pub fn respond(&self, execute: impl FnOnce(Request) -> Response) -> io::Result<()> {
        (&self.signal).read_exact(&mut [0])?;
        let (request, reply) = self.calls.recv().map_err(io::Error::other)?;
        reply.send(execute(request)).map_err(io::Error::other)
    }
}

impl AsFd for ControlServer {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.signal.as_fd()
    }
}

fn serve(mut stream: UnixStream, calls: &SyncSender<Call>, waker: &mut PipeWriter) -> io::Result<()> {
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    stream.set_write_timeout(Some(REQUEST_TIMEOUT))?;
    let mut text = String::new();
    // The agent also connects without a request, to find this process's ID.
    if stream.read_to_string(&mut text)? == 0 {
        return Ok(());
    }
    let Some(request) = uapi::parse_request(&text) else {
        return stream.write_all(uapi::encode_response(None, libc::EINVAL).as_bytes());
    };
    let (reply, response) = sync_channel(1);
    calls.send((request, reply)).map_err(io::Error::other)?;
    waker.write_all(&[0])?;
    let text = match response.recv().map_err(io::Error::other)? {
        Ok(status) => uapi::encode_response(status.as_ref(), 0),
        Err(error) => uapi::encode_response(None, error.raw_os_error().unwrap_or(libc::EIO)),
    };
    stream.write_all(text.as_bytes())
}
