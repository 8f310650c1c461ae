//! Sends requests to this node's API. A streamed response ends when the browser disconnects or the browser's
//! session ends.

use std::io;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::{Request, Response};
use skep_common::http::send_request;
use tokio::net::UnixStream;
use tokio::time::{Sleep, sleep};

/// The body of an API response. Dropping the body closes the connection.
pub struct ResponseBody {
    body: Incoming,
    deadline: Pin<Box<Sleep>>,
}

/// Sends a request. `session` is the remaining time of the browser's session. The response body ends after
/// that time.
pub async fn call_api(
    socket: &Path,
    request: Request<Full<Bytes>>,
    session: Duration,
) -> io::Result<Response<ResponseBody>> {
    let stream = UnixStream::connect(socket).await?;
    let response = send_request(stream, request).await.map_err(io::Error::other)?;
    Ok(response.map(|body| ResponseBody {
        body,
        deadline: Box::pin(sleep(session)),
    }))
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        if self.deadline.as_mut().poll(context).is_ready() {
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
