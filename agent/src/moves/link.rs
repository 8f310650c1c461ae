//! Makes the connections of a move, one for each volume. The source connects straight to the target's TCP port. If that fails, for
//! example because of a firewall, a manager relays the connection. Both ways use the same mutual TLS between the two nodes
//! (`control/src/rpc/peer.rs`). The target listens only while a move to it is under way.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use prost::Message;
use skep_control::{Line, VisitOrder, accept_peer, connect_peer};
use skep_plumbing::next_connection;
use skep_swarm::model::MoveItem;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::fault::Fault;
use crate::common::View;
use crate::core::causes::chain;

/// The target's TCP port. If the port is taken, for example by a second move, the kernel chooses another.
const PORT: u16 = 7947;
/// How long the source waits for a direct TCP connection before it asks a manager.
const DIRECT: Duration = Duration::from_secs(2);
const HANDSHAKE: Duration = Duration::from_secs(10);
/// The target creates the volume before it answers.
const ANSWER: Duration = Duration::from_secs(30);
/// The most direct connections that may be in their handshake. Strangers who use them up only force the way through a manager.
const HANDSHAKES: usize = 64;
/// In bytes.
const MAX_GREETING: u32 = 1 << 20;

/// The source's first message on a connection. The target answers with one byte, and then `skep-volume` takes over.
#[derive(Clone, PartialEq, Message)]
pub struct Greeting {
    #[prost(string, tag = "1")]
    pub move_id: String,
    #[prost(string, tag = "2")]
    pub volume: String,
    /// The labels of the Docker volume.
    #[prost(map = "string, string", tag = "3")]
    pub labels: HashMap<String, String>,
    /// The host's user id for root in a container (`userns-remap`).
    #[prost(uint32, tag = "4")]
    pub root_uid: u32,
}

/// Connects to the target. `is_relayed` says whether to skip the direct way, and is set if the connection goes through a manager.
pub async fn dial(
    view: &View,
    item: &MoveItem,
    greeting: &Greeting,
    is_relayed: &mut bool,
) -> Result<Line, Fault> {
    let (mut direct, peer) = (None, &item.peer);
    if !*is_relayed {
        let connected = dial_directly(view, item).await;
        let note = |error: &io::Error| tracing::info!(node = peer.name, error = %chain(error), "no direct connection for a move of volumes");
        direct = connected.inspect_err(note).ok();
    }
    *is_relayed = direct.is_none();
    let connected = async {
        let mut line = match direct {
            Some(line) => line,
            None => {
                let relayed = view.client.open_relay(&item.id, &peer.address).await;
                secure(
                    view,
                    item,
                    relayed.map_err(|error| io::Error::other(chain(&error)))?,
                )
                .await?
            }
        };
        let bytes = greeting.encode_to_vec();
        line.write_u32(u32::try_from(bytes.len()).map_err(io::Error::other)?)
            .await?;
        line.write_all(&bytes).await?;
        line.flush().await?;
        timeout(ANSWER, line.read_u8()).await??;
        Ok::<_, io::Error>(line)
    };
    let failed = |error| Fault::transient(format!("no connection to {}: {error}", peer.name));
    connected.await.map_err(failed)
}

async fn dial_directly(view: &View, item: &MoveItem) -> io::Result<Line> {
    let address: IpAddr = item.peer.address.parse().map_err(io::Error::other)?;
    let port = u16::try_from(item.target.port).map_err(io::Error::other)?;
    let stream = timeout(DIRECT, TcpStream::connect((address, port))).await??;
    stream.set_nodelay(true)?;
    secure(view, item, Box::new(stream)).await
}

async fn secure(view: &View, item: &MoveItem, line: Line) -> io::Result<Line> {
    let identity = view.identity.borrow().clone();
    timeout(HANDSHAKE, connect_peer(line, &identity, &item.peer)).await?
}

/// A connection from the source, whose greeting has not been answered yet.
pub struct Connection {
    pub greeting: Greeting,
    line: Line,
}

impl Connection {
    /// Tells the source that the target is ready for the volume.
    pub async fn welcome(mut self) -> Result<Line, Fault> {
        let broken = |error: io::Error| Fault::transient(format!("the connection broke: {error}"));
        self.line.write_u8(0).await.map_err(broken)?;
        self.line.flush().await.map_err(broken)?;
        Ok(self.line)
    }
}

/// The number of the volume in the move, and its connection.
type Arrivals = mpsc::Sender<(usize, Connection)>;

/// Accepts the source's connections until the receiver is dropped. The port is 0 if the node cannot listen.
pub async fn listen(
    view: View,
    item: watch::Receiver<MoveItem>,
) -> (u16, mpsc::Receiver<(usize, Connection)>) {
    let listener = bind(&view.address).await;
    let note = |error: &io::Error| tracing::warn!(error = %chain(error), "a move of volumes cannot listen, and has to go through a manager");
    let listener = listener.inspect_err(note).ok();
    let address = listener.as_ref().and_then(|listener| listener.local_addr().ok());
    let (arrivals, connections) = mpsc::channel(1);
    let mut orders = view.relays.subscribe();
    tokio::spawn(async move {
        let mut handshakes = JoinSet::new();
        loop {
            let direct = async {
                match &listener {
                    Some(listener) => next_connection(listener).await.0,
                    None => std::future::pending().await,
                }
            };
            let way = tokio::select! {
                () = arrivals.closed() => return,
                Some(_) = handshakes.join_next() => continue,
                stream = direct => Way::Direct(stream),
                order = orders.recv() => match order {
                    Ok(order) => Way::Relayed(order),
                    // The source connects again if its order was lost.
                    Err(_) => continue,
                },
            };
            let item = item.borrow().clone();
            let is_served = match &way {
                Way::Direct(_) => handshakes.len() < HANDSHAKES,
                Way::Relayed(order) => order.move_id == item.id,
            };
            if is_served {
                handshakes.spawn(admit(way, view.clone(), item, arrivals.clone()));
            }
        }
    });
    (address.map_or(0, |address| address.port()), connections)
}

/// Listens on the node's address in the swarm. Behind a NAT, that address is on no interface, and all interfaces have to listen.
async fn bind(address: &str) -> io::Result<TcpListener> {
    let own: IpAddr = address.parse().map_err(io::Error::other)?;
    let any: IpAddr = if own.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    for address in [(own, PORT), (any, PORT), (own, 0)] {
        if let Ok(listener) = TcpListener::bind(address).await {
            return Ok(listener);
        }
    }
    TcpListener::bind((any, 0)).await
}

enum Way {
    Direct(TcpStream),
    Relayed(VisitOrder),
}

async fn admit(way: Way, view: View, item: MoveItem, arrivals: Arrivals) {
    let greeted = timeout(HANDSHAKE, greet(way, &view, &item)).await;
    match greeted.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(arrival) => drop(arrivals.send(arrival).await),
        Err(error) => tracing::debug!(error = %chain(&error), "refused a connection for a move of volumes"),
    }
}

async fn greet(way: Way, view: &View, item: &MoveItem) -> io::Result<(usize, Connection)> {
    let line: Line = match way {
        Way::Direct(stream) => {
            stream.set_nodelay(true)?;
            Box::new(stream)
        }
        Way::Relayed(order) => view.client.open_visit(&order).await.map_err(io::Error::other)?,
    };
    let identity = view.identity.borrow().clone();
    let mut line = accept_peer(line, &identity, &item.peer).await?;
    let length = line.read_u32().await?;
    if length > MAX_GREETING {
        return Err(io::Error::other("the greeting is too long"));
    }
    let mut bytes = vec![0; length as usize];
    line.read_exact(&mut bytes).await?;
    let greeting = Greeting::decode(bytes.as_slice()).map_err(io::Error::other)?;
    let number = item.volumes.iter().position(|volume| *volume == greeting.volume);
    let number = number.filter(|_| greeting.move_id == item.id);
    let number = number.ok_or_else(|| io::Error::other("the volume is not part of this move"))?;
    Ok((number, Connection { greeting, line }))
}
