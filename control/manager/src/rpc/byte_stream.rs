//! Tunnels a connection between a manager and a node through a gRPC stream, for example for a remote
//! `docker exec`. Decides how much data is buffered for a slow reader.
//!
//! As with a socket, each direction closes separately. For example, `echo x | docker exec -i` closes its
//! input first.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_util::io::StreamReader;
use tokio_util::sync::PollSender;
use tonic::{Status, Streaming};

use super::wire::TunnelChunk;

/// Capacity of the send queue, in chunks. The writer waits when it is full.
pub const CHUNK_QUEUE_SIZE: usize = 8;
const CHUNK_SIZE: usize = 64 << 10;

/// A bidirectional byte stream, such as one end of a connection.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

pub type ByteStream = Box<dyn Duplex>;

/// Which end of the gRPC call this is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Client,
    Server,
}

/// Combines the two directions of a gRPC call into a byte stream. Dropping it closes both directions.
pub fn join_streams(
    side: Side,
    incoming: Streaming<TunnelChunk>,
    outgoing: mpsc::Sender<TunnelChunk>,
) -> ByteStream {
    let incoming = Incoming {
        side,
        chunks: Some(incoming),
        has_ended: false,
    };
    let outgoing = Outgoing {
        chunks: PollSender::new(outgoing),
        has_ended: false,
    };
    Box::new(tokio::io::join(StreamReader::new(incoming), outgoing))
}

/// The read half. It keeps the gRPC stream even after EOF, because the other direction may still be in use.
struct Incoming {
    side: Side,
    /// Always `Some`, except during drop.
    chunks: Option<Streaming<TunnelChunk>>,
    has_ended: bool,
}

impl Drop for Incoming {
    /// On the client, drains the response stream in the background until the server closes it. Dropping the
    /// stream would cancel the call and lose the data that has not been sent yet.
    fn drop(&mut self) {
        if self.side == Side::Client
            && let Some(mut chunks) = self.chunks.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(async move { while let Ok(Some(_)) = chunks.message().await {} });
        }
    }
}

impl Stream for Incoming {
    type Item = io::Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let has_ended = self.has_ended;
        let Some(chunks) = self.chunks.as_mut().filter(|_| !has_ended) else {
            return Poll::Ready(None);
        };
        let chunk: Option<Result<TunnelChunk, Status>> = ready!(Pin::new(chunks).poll_next(cx));
        Poll::Ready(match chunk {
            Some(Ok(chunk)) if chunk.is_end => {
                self.has_ended = true;
                None
            }
            Some(Ok(chunk)) => Some(Ok(chunk.data)),
            Some(Err(status)) => Some(Err(io::Error::other(status.message().to_string()))),
            None => Some(Err(io::ErrorKind::UnexpectedEof.into())),
        })
    }
}

struct Outgoing {
    chunks: PollSender<TunnelChunk>,
    has_ended: bool,
}

impl Outgoing {
    fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        chunk: impl FnOnce() -> TunnelChunk,
    ) -> Poll<io::Result<()>> {
        let gone = |_| io::Error::from(io::ErrorKind::BrokenPipe);
        ready!(self.chunks.poll_reserve(cx)).map_err(gone)?;
        Poll::Ready(self.chunks.send_item(chunk()).map_err(gone))
    }
}

impl AsyncWrite for Outgoing {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let data = &bytes[..bytes.len().min(CHUNK_SIZE)];
        let chunk = || TunnelChunk {
            data: Bytes::copy_from_slice(data),
            ..TunnelChunk::default()
        };
        self.poll_send(cx, chunk).map_ok(|()| data.len())
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.has_ended {
            return Poll::Ready(Ok(()));
        }
        let end = || TunnelChunk {
            is_end: true,
            ..TunnelChunk::default()
        };
        let sent = ready!(self.poll_send(cx, end));
        self.has_ended = true;
        Poll::Ready(sent)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
    use tokio_stream::{Stream, StreamExt};
    use tonic::transport::{Endpoint, Server};
    use tonic::{Request, Response};

    use super::*;
    use crate::rpc::wire::reverse_tunnel_client::ReverseTunnelClient;
    use crate::rpc::wire::reverse_tunnel_server::{ReverseTunnel, ReverseTunnelServer};
    use crate::rpc::wire::{ForwardResponse, ForwardTunnelRequest};

    const TIMEOUT: Duration = Duration::from_secs(20);

    /// A server that sends each accepted stream to a channel.
    struct StreamServer(mpsc::Sender<ByteStream>);

    #[tonic::async_trait]
    impl ReverseTunnel for StreamServer {
        async fn forward(
            &self,
            _: Request<ForwardTunnelRequest>,
        ) -> Result<Response<ForwardResponse>, Status> {
            Err(Status::unimplemented("not in this test"))
        }

        type RelayStream = Self::OpenStream;

        async fn relay(
            &self,
            _: Request<Streaming<TunnelChunk>>,
        ) -> Result<Response<Self::RelayStream>, Status> {
            Err(Status::unimplemented("not in this test"))
        }

        type OpenStream = Pin<Box<dyn Stream<Item = Result<TunnelChunk, Status>> + Send>>;

        async fn open(
            &self,
            request: Request<Streaming<TunnelChunk>>,
        ) -> Result<Response<Self::OpenStream>, Status> {
            let (sender, responses) = mpsc::channel(CHUNK_QUEUE_SIZE);
            let line = join_streams(Side::Server, request.into_inner(), sender);
            assert!(self.0.send(line).await.is_ok());
            Ok(Response::new(Box::pin(ReceiverStream::new(responses).map(Ok))))
        }
    }

    /// Both ends of a new connection.
    async fn pair(address: &str, called: &mut mpsc::Receiver<ByteStream>) -> (ByteStream, ByteStream) {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        let mut client = ReverseTunnelClient::new(endpoint.connect_lazy());
        let (sender, chunks) = mpsc::channel(CHUNK_QUEUE_SIZE);
        let responses = client.open(ReceiverStream::new(chunks)).await.unwrap();
        (
            join_streams(Side::Client, responses.into_inner(), sender),
            called.recv().await.unwrap(),
        )
    }

    async fn serve() -> (String, mpsc::Receiver<ByteStream>) {
        let address = skep_sim::free_address().to_string();
        let listener = TcpListener::bind(&address).await.unwrap();
        let (sender, called) = mpsc::channel(1);
        let server = Server::builder().add_service(ReverseTunnelServer::new(StreamServer(sender)));
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        (address, called)
    }

    #[skep_sim_kernel::test]
    async fn data_arrives_after_sender_is_dropped() {
        let (address, mut called) = serve().await;
        let sent = vec![7; 300_000];
        for round in 0..50 {
            let (mut one, mut other) = pair(&address, &mut called).await;
            // Each end is the first to finish in half of the rounds.
            if round % 2 == 0 {
                std::mem::swap(&mut one, &mut other);
            }
            one.shutdown().await.unwrap();
            let mut nothing = Vec::new();
            other.read_to_end(&mut nothing).await.unwrap();
            assert!(nothing.is_empty());
            let bytes = sent.clone();
            tokio::spawn(async move {
                other.write_all(&bytes).await.unwrap();
                other.shutdown().await.unwrap();
            });
            let mut got = Vec::new();
            let reading = tokio::time::timeout(TIMEOUT, one.read_to_end(&mut got)).await;
            reading.unwrap().unwrap();
            assert_eq!(got.len(), sent.len(), "round {round}");
        }
    }

    #[skep_sim_kernel::test]
    async fn aborted_stream_is_an_error_for_peer() {
        let (address, mut called) = serve().await;
        for is_caller_left in [true, false] {
            let (mut left, mut gone) = pair(&address, &mut called).await;
            if !is_caller_left {
                std::mem::swap(&mut left, &mut gone);
            }
            drop(gone);
            let reading = tokio::time::timeout(TIMEOUT, left.read_u8()).await;
            assert!(reading.unwrap().is_err());
            if is_caller_left {
                // Otherwise it would keep sending a log that nobody reads.
                let writing = async { while left.write_all(&[7; 1000]).await.is_ok() {} };
                tokio::time::timeout(TIMEOUT, writing).await.unwrap();
            }
        }
    }
}
