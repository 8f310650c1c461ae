//! Opens the connections for volume moves and replication. The source connects directly to the target's TCP
//! port (`listener.rs`). If that fails, for example because of a firewall, a manager relays the connection.
//! Both paths use the same mutual TLS between the two nodes (`control/manager/src/rpc/peer_tls.rs`).

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use prost::Message;
use skep_host::error_format::chain;
use skep_manager::{ByteStream, connect_peer};
use skep_model::MovePeer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::context::NodeContext;
use crate::error::VolumeError;

/// How long the source waits for a direct TCP connection before it requests a relay from a manager.
const DIRECT_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the source waits for the response to its handshake. The target creates the volume before it
/// responds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_HANDSHAKE_BYTES: u32 = 1 << 20;

/// The source's first message on a connection. The target responds with one byte, and then the `skep-storage`
/// protocol begins.
#[derive(Clone, PartialEq, Message)]
pub struct Handshake {
    /// The id of the move or the replication.
    #[prost(string, tag = "1")]
    pub id: String,
    /// The volume's name. A move has one connection per volume. A replication has one connection for all
    /// volumes, and names the first one here.
    #[prost(string, tag = "2")]
    pub volume: String,
    /// The labels of the Docker volume.
    #[prost(map = "string, string", tag = "3")]
    pub labels: HashMap<String, String>,
    /// The host's user id for root in a container (`userns-remap`).
    #[prost(uint32, tag = "4")]
    pub root_uid: u32,
    /// All volumes of a replication. Empty for a move.
    #[prost(message, repeated, tag = "5")]
    pub volumes: Vec<VolumeDescriptor>,
    /// If set, the standby node sends the volume back to the source, as it was at this recovery point.
    #[prost(int64, optional, tag = "6")]
    pub recovery_point: Option<i64>,
    /// The total disk space of a replication's volumes, in bytes.
    #[prost(uint64, tag = "7")]
    pub bytes: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct VolumeDescriptor {
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(map = "string, string", tag = "1")]
    pub labels: HashMap<String, String>,
    #[prost(message, required, tag = "3")]
    pub marker: skep_model::VolumeMarker,
}

/// Connects to the target. Skips the direct attempt if `is_relayed` is true on entry. Sets `is_relayed` if
/// the connection goes through a manager.
pub async fn dial(
    context: &NodeContext,
    peer: &MovePeer,
    port: u32,
    handshake: &Handshake,
    is_relayed: &mut bool,
) -> Result<ByteStream, VolumeError> {
    let mut direct = None;
    if !*is_relayed {
        let connected = dial_directly(context, peer, port).await;
        let log_error = |error: &io::Error| tracing::info!(node = peer.name, error = %chain(error), "no direct connection for volumes");
        direct = connected.inspect_err(log_error).ok();
    }
    *is_relayed = direct.is_none();
    let connected = async {
        let mut stream = match direct {
            Some(stream) => stream,
            None => {
                let relayed = context.client.open_relay(&handshake.id, &peer.address).await;
                tls_handshake(
                    context,
                    peer,
                    relayed.map_err(|error| io::Error::other(chain(&error)))?,
                )
                .await?
            }
        };
        let bytes = handshake.encode_to_vec();
        stream
            .write_u32(u32::try_from(bytes.len()).map_err(io::Error::other)?)
            .await?;
        stream.write_all(&bytes).await?;
        stream.flush().await?;
        timeout(RESPONSE_TIMEOUT, stream.read_u8()).await??;
        Ok::<_, io::Error>(stream)
    };
    let failed = |error| VolumeError::transient(format!("no connection to {}: {error}", peer.name));
    connected.await.map_err(failed)
}

async fn dial_directly(context: &NodeContext, peer: &MovePeer, port: u32) -> io::Result<ByteStream> {
    let address: IpAddr = peer.address.parse().map_err(io::Error::other)?;
    let port = u16::try_from(port).map_err(io::Error::other)?;
    let stream = timeout(DIRECT_CONNECT_TIMEOUT, TcpStream::connect((address, port))).await??;
    stream.set_nodelay(true)?;
    tls_handshake(context, peer, Box::new(stream)).await
}

async fn tls_handshake(context: &NodeContext, peer: &MovePeer, stream: ByteStream) -> io::Result<ByteStream> {
    let identity = context.identity.borrow().clone();
    timeout(HANDSHAKE_TIMEOUT, connect_peer(stream, &identity, peer)).await?
}

/// A connection from the source. The target has not yet responded to its handshake.
pub struct Connection {
    pub handshake: Handshake,
    stream: ByteStream,
}

impl Connection {
    /// Reads the handshake. The caller limits the time.
    pub async fn read_handshake(mut stream: ByteStream) -> io::Result<Connection> {
        let length = stream.read_u32().await?;
        if length > MAX_HANDSHAKE_BYTES {
            return Err(io::Error::other("the handshake is too long"));
        }
        let mut bytes = vec![0; length as usize];
        stream.read_exact(&mut bytes).await?;
        let handshake = Handshake::decode(bytes.as_slice()).map_err(io::Error::other)?;
        Ok(Connection { handshake, stream })
    }

    /// Responds to the handshake, which signals that the target is ready for the volume.
    pub async fn accept(mut self) -> Result<ByteStream, VolumeError> {
        let broken = |error: io::Error| VolumeError::transient(format!("the connection broke: {error}"));
        self.stream.write_u8(0).await.map_err(broken)?;
        self.stream.flush().await.map_err(broken)?;
        Ok(self.stream)
    }
}
