//! Reads from a client, one request at a time. Limits the size of a request's head, and the time that the
//! client may take to send it.

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use super::{Connection, Phase, Socket};
use crate::io::limits::MAX_HEAD_SIZE;

/// The max number of bytes to read ahead, before pingora requests them. Most request heads fit into this
/// size.
const READ_AHEAD_SIZE: usize = 4096;

const RESPONSE_431: &[u8] =
    b"HTTP/1.1 431 Request Header Fields Too Large\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
const RESPONSE_408: &[u8] = b"HTTP/1.1 408 Request Timeout\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";

impl Connection {
    /// Waits for the first bytes of the next request. Returns false if the client closes the connection or
    /// the deadline passes.
    pub async fn wait_for_request(&mut self) -> bool {
        std::future::poll_fn(|context| self.poll_request(context)).await
    }

    fn poll_request(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        if !self.read_ahead.is_empty() {
            return Poll::Ready(true);
        }
        match self.poll_read_ahead(context) {
            Poll::Ready(read) => Poll::Ready(read.is_ok()),
            Poll::Pending => self.poll_timer(context, self.deadline).map(|()| false),
        }
    }

    /// Reads a part of the next request. The end of the stream is an error.
    fn poll_read_ahead(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut bytes = [MaybeUninit::uninit(); READ_AHEAD_SIZE];
        let mut buffer = ReadBuf::uninit(&mut bytes);
        ready!(self.poll_socket(context, &mut buffer))?;
        self.read_ahead.extend_from_slice(buffer.filled());
        match self.read_ahead.is_empty() {
            true => Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
            false => Poll::Ready(Ok(())),
        }
    }

    fn poll_socket(&mut self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.socket.as_mut() {
            Some(Socket::Plain(stream)) => Pin::new(stream).poll_read(context, buffer),
            Some(Socket::Tls(stream)) => Pin::new(stream).poll_read(context, buffer),
            None => Poll::Ready(Ok(())),
        }
    }

    /// Reads a request's head, and nothing after it.
    fn poll_head(&mut self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        if !self.drain_read_ahead(buffer) && self.poll_socket(context, buffer)?.is_pending() {
            ready!(self.poll_timer(context, self.deadline));
            if self.head_len > 0 {
                self.write_buffer.extend_from_slice(RESPONSE_408);
            }
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        if let Some(encoded) = self.line.encode(&buffer.filled()[start..]) {
            self.read_ahead.splice(..0, encoded);
            buffer.set_filled(start);
            self.drain_read_ahead(buffer);
        }
        let read = &buffer.filled()[start..];
        // Do not mistake empty lines before a request for the end of its head. The read would then stop after
        // each empty line. That takes quadratic time, because pingora reparses the whole head after each
        // read.
        let padding = self.line.padding(read);
        self.line = self.line.after(read);
        if self.head_len == 0 {
            self.deadline = self
                .deadline
                .min(Instant::now() + self.state.permit.timeouts().head);
        }
        let blank_line = memchr::memmem::find(&read[padding..], b"\r\n\r\n");
        if let Some(end) = blank_line.map(|at| padding + at + 4)
            && end < read.len()
        {
            self.read_ahead.splice(..0, read[end..].iter().copied());
            buffer.set_filled(start + end);
        }
        self.head_len += buffer.filled().len() - start;
        if self.head_len > MAX_HEAD_SIZE {
            self.write_buffer.extend_from_slice(RESPONSE_431);
            return Poll::Ready(Err(io::ErrorKind::InvalidData.into()));
        }
        Poll::Ready(Ok(()))
    }

    /// Reads a body, or whatever follows an upgrade or the start of HTTP/2.
    fn poll_stream(&mut self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        loop {
            ready!(
                self.burst
                    .poll_permit(context, &self.state.permit.limits().bursts)
            );
            if self.drain_read_ahead(buffer) {
                break;
            }
            if self.poll_socket(context, buffer)?.is_pending() {
                self.burst.end();
                return Poll::Pending;
            }
            let read = &buffer.filled()[start..];
            let Some(frames) = self.frames.as_mut().filter(|_| !read.is_empty()) else {
                break;
            };
            self.burst.add(frames.encode(read, &mut self.read_ahead));
            buffer.set_filled(start);
        }
        Poll::Ready(Ok(()))
    }

    /// Polls for a disconnect. While a response is pending, pingora reads only to detect that the client has
    /// left.
    fn poll_disconnect(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.read_ahead.is_empty() {
            match ready!(self.poll_read_ahead(context)) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Poll::Ready(Ok(())),
                Err(error) => return Poll::Ready(Err(error)),
                Ok(()) => {}
            }
        }
        // The client has pipelined its next request, which must wait. `Pending` without a waker is safe,
        // because pingora also waits for the response, and is woken by that.
        Poll::Pending
    }

    fn drain_read_ahead(&mut self, buffer: &mut ReadBuf<'_>) -> bool {
        let size = self.read_ahead.len().min(buffer.remaining());
        buffer.put_slice(&self.read_ahead[..size]);
        self.read_ahead.drain(..size);
        size > 0
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let phase = self.state.phase();
        // Flush the response bytes written so far. If a response has a known length, pingora flushes it only
        // at its end. But pingora polls this read while it waits for more data from the task, so this is the
        // moment to flush.
        if matches!(phase, Phase::Body | Phase::Response)
            && let Poll::Ready(Err(error)) = self.as_mut().poll_flush(context)
        {
            return Poll::Ready(Err(error));
        }
        match phase {
            Phase::Head => self.poll_head(context, buffer),
            Phase::Response => self.poll_disconnect(context),
            Phase::Aborted => Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into())),
            Phase::Body | Phase::Streaming => self.poll_stream(context, buffer),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::io::body_tracker::BodyTracker;
    use crate::io::connection::ConnectionState;
    use crate::io::limits::{Limits, Timeouts};

    #[tokio::test]
    async fn leading_empty_lines_are_read_with_request_head() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, peer) = listener.accept().await.unwrap();
        let limits = Arc::new(Limits::new(None, 1, Timeouts::default()));
        let permit = limits.admit(peer.ip(), false).unwrap();
        let tracker = BodyTracker::new(permit.account.clone());
        let mut connection = Connection::new(
            Socket::Plain(stream),
            ConnectionState::new(peer.ip(), permit, tracker),
        );

        let head = "\r\n".repeat(200) + "GET / HTTP/1.1\r\nHost: web.test\r\n\r\n";
        client.write_all(head.repeat(2).as_bytes()).await.unwrap();
        for _ in 0..2 {
            let mut buffer = [0; READ_AHEAD_SIZE];
            let size = connection.read(&mut buffer).await.unwrap();
            assert_eq!(&buffer[..size], head.as_bytes());
            connection.reset();
        }
    }
}
