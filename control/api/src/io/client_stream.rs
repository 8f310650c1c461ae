//! The stream of a client's connection. Reads apply `core/request_targets.rs` to what the client sends.
//!
//! A shutdown keeps the connection open for a moment if the API has refused the request. A client that is
//! still sending can then read the error. Closing before the full body is read would reset the connection,
//! and the client might never see the response.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use crate::core::request_targets::TargetEncoder;

/// How long input is read and discarded after the response.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// A flag that the handler sets if its last response was an error. Such a response may have been sent before
/// the request body was read.
pub type RefusedFlag = Arc<AtomicBool>;

pub struct ClientStream<S> {
    stream: S,
    encoder: TargetEncoder,
    /// Encoded bytes that did not fit into the reader's buffer.
    pending: Bytes,
    refused: RefusedFlag,
    /// The end of the linger period. It is set when the write half is shut down.
    deadline: Option<Pin<Box<Sleep>>>,
}

impl<S> ClientStream<S> {
    pub fn new(stream: S, refused: RefusedFlag) -> ClientStream<S> {
        ClientStream {
            stream,
            encoder: TargetEncoder::default(),
            pending: Bytes::new(),
            refused,
            deadline: None,
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ClientStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.pending.is_empty() {
            let start = buf.filled().len();
            ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
            let Some(encoded) = self.encoder.encode(&buf.filled()[start..]) else {
                return Poll::Ready(Ok(()));
            };
            buf.set_filled(start);
            self.pending = encoded.into();
        }
        let length = self.pending.len().min(buf.remaining());
        buf.put_slice(&self.pending.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for ClientStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.deadline.is_none() {
            ready!(Pin::new(&mut self.stream).poll_shutdown(cx))?;
            self.deadline = Some(Box::pin(sleep(LINGER_TIMEOUT)));
        }
        if !self.refused.load(Ordering::Relaxed) {
            return Poll::Ready(Ok(()));
        }
        let mut bytes = [0; 16 << 10];
        loop {
            if let Some(until) = &mut self.deadline
                && until.as_mut().poll(cx).is_ready()
            {
                return Poll::Ready(Ok(()));
            }
            let mut rest = ReadBuf::new(&mut bytes);
            let read = ready!(Pin::new(&mut self.stream).poll_read(cx, &mut rest));
            // The client has disconnected, possibly after reading the response.
            if read.is_err() || rest.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
        }
    }
}
