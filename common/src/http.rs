//! An HTTP/1 client for a connection that is already open, such as a Unix socket. The caller must connect and
//! set timeouts.

use std::error::Error;

use hyper::body::{Body, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::error_chain::chain;

/// Whether this is one of hyper's wrapper errors, such as "client error (Connect)". Only its cause is
/// informative. See [`chain_without`](crate::chain_without).
pub fn is_wrapper(error: &(dyn Error + 'static)) -> bool {
    error.is::<hyper_util::client::legacy::Error>() || error.is::<hyper::Error>()
}

/// Sends a single request on the connection, and returns once the response head arrives. The body is
/// streamed, and dropping it closes the connection. The caller may upgrade the connection.
pub async fn send_request<S, B>(stream: S, request: Request<B>) -> hyper::Result<Response<Incoming>>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    open(stream).await?.send_request(request).await
}

/// Prepares a connection for several requests. The connection closes once the sender is dropped and the last
/// response has been read.
pub async fn open<S, B>(stream: S) -> hyper::Result<SendRequest<B>>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    let (sender, connection) = handshake(TokioIo::new(stream)).await?;
    tokio::spawn(async move {
        if let Err(error) = connection.with_upgrades().await {
            tracing::debug!(error = %chain(&error), "a connection to an HTTP server ended");
        }
    });
    Ok(sender)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn dropping_streaming_response_closes_connection() {
        let (near, mut far) = duplex(1024);
        let client = tokio::spawn(send_request(near, Request::new(String::new())));
        assert!(far.read(&mut [0; 1024]).await.unwrap() > 0);
        let head = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
        far.write_all(head).await.unwrap();
        let response = client.await.unwrap().unwrap();
        let minute = Duration::from_secs(60);
        assert!(timeout(minute, far.read(&mut [0])).await.is_err());
        drop(response);
        assert_eq!(timeout(minute, far.read(&mut [0])).await.unwrap().unwrap(), 0);
    }
}
