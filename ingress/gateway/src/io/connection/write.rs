//! Writes to a client. Combines small writes, and gives up on a client that stops reading.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::AsyncWrite;
use tokio::time::Instant;

use super::{Connection, Socket, Stall};
use crate::io::limits::MIN_READ_PROGRESS;

/// Small writes are coalesced up to this size, which is the size of a TLS record.
const WRITE_BUFFER_SIZE: usize = 16 * 1024;
/// The largest write that is buffered. Larger writes are not worth copying.
const MAX_BUFFERED_WRITE: usize = 4 * 1024;

impl Connection {
    /// Writes the buffered output to the socket.
    fn poll_write_buffer(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent < self.write_buffer.len() {
            let out = std::mem::take(&mut self.write_buffer);
            let written = self.poll_write_socket(context, &[IoSlice::new(&out[self.sent..])]);
            self.write_buffer = out;
            match ready!(written)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.sent += written,
            }
        }
        self.write_buffer.clear();
        self.sent = 0;
        Poll::Ready(Ok(()))
    }

    fn poll_write_socket(
        &mut self,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = match self.socket.as_mut() {
            Some(Socket::Plain(stream)) => Pin::new(stream).poll_write_vectored(context, slices),
            Some(Socket::Tls(stream)) => Pin::new(stream).poll_write_vectored(context, slices),
            None => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        };
        let Poll::Ready(written) = written? else {
            return self.poll_stall(context).map(Err);
        };
        self.blocked = None;
        self.stall.record_progress(written);
        Poll::Ready(Ok(written))
    }

    /// Returns a timeout error if the client reads too slowly. Call this when a write to the socket would
    /// block.
    fn poll_stall(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        self.blocked.get_or_insert_with(|| self.state.tracker.unsent());
        let stall = self.state.permit.timeouts().stall;
        loop {
            let since = *self.stall.since.get_or_insert_with(Instant::now);
            ready!(self.poll_timer(context, since + stall.saturating_sub(self.stall.accumulated)));
            if self.stall.bytes_written < MIN_READ_PROGRESS {
                return Poll::Ready(io::ErrorKind::TimedOut.into());
            }
            self.stall = Stall::default();
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let size = slices.iter().map(|slice| slice.len()).sum::<usize>();
        // Do not buffer small writes for HTTP/2, because the HTTP/2 library already coalesces its frames.
        let is_small = size <= MAX_BUFFERED_WRITE && !self.is_http2;
        if !is_small || self.write_buffer.len() + size > WRITE_BUFFER_SIZE {
            ready!(self.poll_write_buffer(context))?;
        }
        if !is_small {
            return self.poll_write_socket(context, slices);
        }
        for slice in slices {
            self.write_buffer.extend_from_slice(slice);
        }
        Poll::Ready(Ok(size))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_buffer(context))?;
        // The write buffer is now empty. Only the TLS layer can still have buffered bytes.
        let Some(Socket::Tls(stream)) = self.socket.as_mut() else {
            return Poll::Ready(Ok(()));
        };
        let Poll::Ready(flushed) = Pin::new(stream).poll_flush(context) else {
            return self.poll_stall(context).map(Err);
        };
        self.blocked = None;
        self.stall.record_progress(0);
        Poll::Ready(flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_buffer(context))?;
        let closed = match self.socket.as_mut() {
            Some(Socket::Plain(stream)) => Pin::new(stream).poll_shutdown(context),
            Some(Socket::Tls(stream)) => Pin::new(stream).poll_shutdown(context),
            None => return Poll::Ready(Ok(())),
        };
        match closed {
            Poll::Pending => self.poll_stall(context).map(Err),
            done => done,
        }
    }
}
