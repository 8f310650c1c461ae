//! Asks the API of this node. An answer may be a stream: it ends when the browser disconnects or its session ends.

use std::io;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::client::conn::http1;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tokio::task::JoinHandle;
use tokio::time::{Sleep, sleep};

/// What an answer consists of. The connection ends with it.
pub struct Answered {
    body: Incoming,
    connection: JoinHandle<()>,
    end: Pin<Box<Sleep>>,
}

/// `session`: how long it goes on.
pub async fn ask(
    socket: &Path,
    request: Request<Full<Bytes>>,
    session: Duration,
) -> io::Result<Response<Answered>> {
    let stream = UnixStream::connect(socket).await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream))
        .await
        .map_err(io::Error::other)?;
    let connection = tokio::spawn(async move {
        if let Err(error) = connection.await {
            tracing::debug!(%error, "an answer for the live page broke off");
        }
    });
    let response = sender.send_request(request).await.map_err(io::Error::other)?;
    Ok(response.map(|body| Answered {
        body,
        connection,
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

impl Drop for Answered {
    fn drop(&mut self) {
        self.connection.abort();
    }
}
