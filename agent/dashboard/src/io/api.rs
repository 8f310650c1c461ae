//! Sends requests to this node's API. A streamed response ends when the browser disconnects or the browser's session ends.

use std::io;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::{Request, Response};
use skep_common::http::speak;
use tokio::net::UnixStream;
use tokio::time::{Sleep, sleep};

/// The body of an API response. Dropping the body closes the connection.
pub struct Answered {
    body: Incoming,
    end: Pin<Box<Sleep>>,
}

/// Sends a request. `session` is the remaining time of the browser's session. The response body ends after that time.
pub async fn ask(
    socket: &Path,
    request: Request<Full<Bytes>>,
    session: Duration,
) -> io::Result<Response<Answered>> {
    let stream = UnixStream::connect(socket).await?;
    let response = speak(stream, request).await.map_err(io::Error::other)?;
    Ok(response.map(|body| Answered {
        body,
        end: Box::pin(sleep(session)),
    }))
}

impl Body for Answered {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        if self.end.as_mut().poll(context).is_ready() {
            return Poll::Ready(None);
        }
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
