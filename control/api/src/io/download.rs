//! Receives a long response of the Docker Engine, such as a log or an archive.
//!
//! The Engine sends each log line as an HTTP chunk, and hyper passes on one chunk at a time. If the connection had
//! its own task, each line would cost two task switches and a write to the client. Here, the body drives the
//! connection, and joins the chunks that have already arrived. It never waits for more.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use hyper::body::{Frame, Incoming, SizeHint};
use hyper::client::conn::http1::{Connection, handshake};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use skep_common::chain;
use tokio::net::UnixStream;

use crate::response::Body;

/// Chunks are joined until they have this many bytes.
const BATCH_SIZE: usize = 128 << 10;

/// A response body without trailers. Dropping it closes the connection.
pub struct Download {
    /// `None` once the connection has ended.
    connection: Option<Connection<TokioIo<UnixStream>, Body>>,
    body: Incoming,
    /// The error that follows the last batch.
    error: Option<hyper::Error>,
}

/// Sends a request that asks for no upgrade, and returns once the response head has arrived.
pub async fn start(stream: UnixStream, request: Request<Body>) -> hyper::Result<Response<Download>> {
    let (mut sender, connection) = handshake(TokioIo::new(stream)).await?;
    let mut connection = Some(connection);
    let mut response = std::pin::pin!(sender.send_request(request));
    let response = poll_fn(|context| {
        drive(&mut connection, context);
        response.as_mut().poll(context)
    });
    Ok(response.await?.map(|body| Download {
        connection,
        body,
        error: None,
    }))
}

/// hyper passes an error of the connection to the response or to its body, too.
fn drive(connection: &mut Option<Connection<TokioIo<UnixStream>, Body>>, context: &mut Context<'_>) {
    if let Some(open) = connection
        && let Poll::Ready(result) = Pin::new(open).poll(context)
    {
        *connection = None;
        if let Err(error) = result {
            tracing::debug!(error = %chain(&error), "a connection to the Engine ended");
        }
    }
}

impl Download {
    fn poll_chunk(&mut self, context: &mut Context<'_>) -> Poll<Option<hyper::Result<Bytes>>> {
        // The body comes first, because its first poll lets the connection read.
        let mut frame = hyper::body::Body::poll_frame(Pin::new(&mut self.body), context);
        if frame.is_pending() {
            drive(&mut self.connection, context);
            frame = hyper::body::Body::poll_frame(Pin::new(&mut self.body), context);
        }
        frame.map_ok(|frame| frame.into_data().unwrap_or_default())
    }
}

impl hyper::body::Body for Download {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        if let Some(error) = self.error.take() {
            return Poll::Ready(Some(Err(error)));
        }
        let mut batch = BytesMut::new();
        while batch.len() < BATCH_SIZE {
            match self.poll_chunk(context) {
                Poll::Ready(Some(Ok(chunk))) if !batch.is_empty() || chunk.len() < BATCH_SIZE / 8 => {
                    batch.extend_from_slice(&chunk);
                }
                other if batch.is_empty() => return other.map_ok(Frame::data),
                Poll::Ready(Some(Err(error))) => {
                    self.error = Some(error);
                    break;
                }
                _ => break,
            }
        }
        Poll::Ready(Some(Ok(Frame::data(batch.freeze()))))
    }

    fn is_end_stream(&self) -> bool {
        self.error.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http_body_util::BodyExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::timeout;

    use super::*;
    use crate::response::empty_body;

    const HEAD: &str = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";

    /// Returns the body of a response that begins with `text`, and the Engine's end of the connection.
    async fn download(text: String) -> (Download, UnixStream) {
        let (near, mut engine) = UnixStream::pair().unwrap();
        let respond = async {
            assert!(engine.read(&mut [0; 1024]).await.unwrap() > 0);
            engine.write_all(text.as_bytes()).await.unwrap();
        };
        let (response, ()) = tokio::join!(start(near, Request::new(empty_body())), respond);
        (response.unwrap().into_body(), engine)
    }

    async fn next(body: &mut Download) -> Option<hyper::Result<Bytes>> {
        let frame = timeout(Duration::from_secs(60), body.frame()).await.unwrap()?;
        Some(frame.map(|frame| frame.into_data().unwrap()))
    }

    #[tokio::test]
    async fn lines_that_have_arrived_are_joined_and_none_waits() {
        let (mut body, mut engine) = download(format!("{HEAD}{}", "2\r\na\n\r\n".repeat(500))).await;
        assert_eq!(next(&mut body).await.unwrap().unwrap(), "a\n".repeat(500));
        engine.write_all(b"2\r\nb\n\r\n").await.unwrap();
        assert_eq!(next(&mut body).await.unwrap().unwrap(), "b\n");
        engine.write_all(b"2\r\nc\n\r\n0\r\n\r\n").await.unwrap();
        assert_eq!(next(&mut body).await.unwrap().unwrap(), "c\n");
        assert!(next(&mut body).await.is_none());
    }

    #[tokio::test]
    async fn an_interrupted_response_fails_after_its_data() {
        for start in [
            format!("{HEAD}1\r\na\r\n"),
            "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\na".into(),
        ] {
            let (mut body, mut engine) = download(start).await;
            engine.shutdown().await.unwrap();
            assert_eq!(next(&mut body).await.unwrap().unwrap(), "a");
            assert!(next(&mut body).await.unwrap().is_err());
        }
    }

    #[tokio::test]
    async fn chunks_of_all_sizes_keep_their_order() {
        let sizes = [1, 20_000, 3, 300_000, 16_384, 16_383, 7].repeat(5);
        let chunks = Vec::from_iter(
            sizes
                .iter()
                .zip('A'..)
                .map(|(size, c)| c.to_string().repeat(*size)),
        );
        let (body, mut engine) = download(HEAD.to_string()).await;
        let framed = chunks
            .iter()
            .map(|chunk| format!("{:x}\r\n{chunk}\r\n", chunk.len()));
        let text = String::from_iter(framed) + "0\r\n\r\n";
        let (received, sent) = tokio::join!(body.collect(), engine.write_all(text.as_bytes()));
        sent.unwrap();
        assert!(received.unwrap().to_bytes() == chunks.concat());
    }
}
