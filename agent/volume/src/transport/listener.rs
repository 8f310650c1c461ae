//! Accepts the incoming connections of all volume moves and replications, either direct or relayed by a
//! manager. The node listens only while it expects such a connection. `connection.rs` has the client side.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use skep_common::address::wildcard;
use skep_common::next_connection;
use skep_host::error_format::chain;
use skep_manager::{ByteStream, TunnelRequest, accept_peer};
use skep_model::MovePeer;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{broadcast, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::connection::{Connection, HANDSHAKE_TIMEOUT};
use crate::context::NodeContext;

/// The preferred TCP port. If it is in use, the kernel chooses another.
const PORT: u16 = 7947;
/// The maximum number of concurrent handshakes on direct connections. If unauthenticated peers use up this
/// limit, sources fall back to a relay through a manager.
const MAX_HANDSHAKES: usize = 64;

/// The index of the handshake's volume in its move or replication, and the connection.
pub type AcceptedConnection = (usize, Connection);
/// The channels that wait for connections, by move or replication id.
type Waiters = Arc<Mutex<BTreeMap<String, mpsc::Sender<AcceptedConnection>>>>;

#[derive(Clone)]
pub struct Listener {
    context: NodeContext,
    waiters: Waiters,
    accept_task: Arc<tokio::sync::Mutex<Weak<AcceptTask>>>,
}

struct AcceptTask {
    port: u16,
    _task: AbortOnDropHandle<()>,
}

impl Listener {
    pub fn new(context: NodeContext) -> Listener {
        let (waiters, accept_task) = Default::default();
        Listener {
            context,
            waiters,
            accept_task,
        }
    }

    /// Accepts the source's connections for the move or replication `id`. Returns the listening port (0 if
    /// the node cannot listen) and a channel of connections. Dropping the channel stops accepting them.
    pub async fn open(&self, id: String) -> (u16, mpsc::Receiver<AcceptedConnection>) {
        let (sender, connections) = mpsc::channel(1);
        self.waiters.lock().insert(id, sender.clone());
        let listening = self.listen().await;
        let waiters = self.waiters.clone();
        let port = listening.port;
        tokio::spawn(async move {
            sender.closed().await;
            waiters.lock().retain(|_, sender| !sender.is_closed());
            drop(listening);
        });
        (port, connections)
    }

    async fn listen(&self) -> Arc<AcceptTask> {
        let mut current = self.accept_task.lock().await;
        if let Some(listening) = current.upgrade() {
            return listening;
        }
        let log_error = |error: &io::Error| tracing::warn!(error = %chain(error), "cannot listen for volumes, so their data has to go through a manager");
        let listener = bind(&self.context.address).await.inspect_err(log_error).ok();
        let address = listener.as_ref().and_then(|listener| listener.local_addr().ok());
        let accepting = accept(
            listener,
            self.context.relays.subscribe(),
            self.context.clone(),
            self.waiters.clone(),
        );
        let listening = Arc::new(AcceptTask {
            port: address.map_or(0, |address| address.port()),
            _task: AbortOnDropHandle::new(tokio::spawn(accepting)),
        });
        *current = Arc::downgrade(&listening);
        listening
    }
}

/// Binds to the node's swarm address. Behind NAT no interface has that address, so this falls back to the
/// wildcard address.
async fn bind(address: &str) -> io::Result<TcpListener> {
    let local_ip: IpAddr = address.parse().map_err(io::Error::other)?;
    let any = wildcard(local_ip);
    for address in [(local_ip, PORT), (any, PORT), (local_ip, 0)] {
        if let Ok(listener) = TcpListener::bind(address).await {
            return Ok(listener);
        }
    }
    TcpListener::bind((any, 0)).await
}

enum Incoming {
    Direct(TcpStream),
    Relayed(TunnelRequest),
}

async fn accept(
    listener: Option<TcpListener>,
    mut requests: broadcast::Receiver<TunnelRequest>,
    context: NodeContext,
    waiters: Waiters,
) {
    let mut handshakes = JoinSet::new();
    loop {
        let direct = async {
            match &listener {
                Some(listener) => next_connection(listener).await.0,
                None => std::future::pending().await,
            }
        };
        let incoming = tokio::select! {
            Some(_) = handshakes.join_next() => continue,
            stream = direct => Incoming::Direct(stream),
            request = requests.recv() => match request {
                Ok(request) => Incoming::Relayed(request),
                // Relay requests were lost. That is harmless, because their sources connect again.
                Err(_) => continue,
            },
        };
        let is_served = match &incoming {
            Incoming::Direct(_) => handshakes.len() < MAX_HANDSHAKES,
            Incoming::Relayed(request) => waiters.lock().contains_key(&request.move_id),
        };
        if is_served {
            handshakes.spawn(admit(incoming, context.clone(), waiters.clone()));
        }
    }
}

async fn admit(incoming: Incoming, context: NodeContext, waiters: Waiters) {
    let accepted = timeout(HANDSHAKE_TIMEOUT, accept_handshake(incoming, &context)).await;
    match accepted.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(connection) => {
            let waiter = waiters.lock().get(&connection.1.handshake.id).cloned();
            if let Some(waiter) = waiter {
                drop(waiter.send(connection).await);
            }
        }
        Err(error) => tracing::debug!(error = %chain(&error), "refused a connection for volumes"),
    }
}

async fn accept_handshake(incoming: Incoming, context: &NodeContext) -> io::Result<AcceptedConnection> {
    let stream: ByteStream = match incoming {
        Incoming::Direct(stream) => {
            stream.set_nodelay(true)?;
            Box::new(stream)
        }
        Incoming::Relayed(request) => context
            .client
            .open_tunnel(&request)
            .await
            .map_err(io::Error::other)?,
    };
    let identity = context.identity.borrow().clone();
    let assignments = context.desired.borrow().assignments.clone();
    let moves = assignments
        .moves
        .values()
        .filter(|assignment| !assignment.is_source)
        .map(|assignment| (assignment.id.as_str(), &assignment.peer, &assignment.volumes));
    let replications = assignments
        .replications
        .values()
        .filter(|assignment| !assignment.is_source)
        .map(|assignment| (assignment.id.as_str(), &assignment.peer, &assignment.volumes));
    let expected: Vec<_> = moves.chain(replications).collect();
    let sources: Vec<MovePeer> = expected
        .iter()
        .map(|(_, peer, _)| MovePeer::clone(peer))
        .collect();
    let (stream, node_id) = accept_peer(stream, &identity, &sources).await?;
    let connection = Connection::read_handshake(stream).await?;
    let handshake = &connection.handshake;
    let matching = expected
        .iter()
        .find(|(id, peer, _)| **id == handshake.id && peer.node_id == node_id);
    let index =
        matching.and_then(|(.., volumes)| volumes.iter().position(|volume| *volume == handshake.volume));
    Ok((
        index.ok_or_else(|| io::Error::other("that node has no such move or copy"))?,
        connection,
    ))
}
