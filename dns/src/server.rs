//! Starts and stops the node's DNS server. Reports an address or port that cannot be bound. Sets how long the
//! server waits for pending queries when it stops.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use skep_common::limiter::FairLimiter;
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::egress_observer::Observer;
use crate::io::upstream::Upstream;
use crate::io::{socket_buffers, tcp, udp};
use crate::metrics::Counts;
use crate::query_handler::{Origin, QueryHandler};
use crate::table::Table;

/// How long queries in flight may take to finish when the server stops.
const SHUTDOWN_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// A socket of the server could not be bound.
#[derive(Debug, thiserror::Error)]
#[error("bind DNS to {address} over {transport}: {source}")]
pub struct ServerError {
    address: SocketAddr,
    transport: &'static str,
    source: io::Error,
}

/// A running server. Dropping it stops it at once; [`Server::stop`] lets it finish.
#[derive(Debug)]
pub struct Server {
    local_addr: SocketAddr,
    handle: Handle,
    tasks: JoinSet<()>,
}

impl Server {
    /// Listens on `bind` over UDP and TCP, and answers from the latest `table`. Names that are not in the
    /// table are forwarded to the latest `upstreams`, in order, skipping the server's own address. With port
    /// 0, the system chooses one port for both transports.
    ///
    /// Call it within a tokio runtime.
    ///
    /// # Errors
    /// Fails if the address is not on this node yet or the port is taken. Nothing is left listening then.
    pub fn start(
        bind: SocketAddr,
        table: watch::Receiver<Arc<Table>>,
        upstreams: watch::Receiver<Vec<SocketAddr>>,
        observer: Option<Arc<dyn Observer>>,
    ) -> Result<Self, ServerError> {
        let sockets = Sockets::bind(bind)?;
        let local_addr = sockets.local_addr;
        let upstream = Upstream::new(upstreams, local_addr);
        let handle = Handle {
            handler: Arc::new(QueryHandler::new(table, upstream, observer)),
            connections: FairLimiter::new(tcp::CONNECTION_LIMITS),
            stop: CancellationToken::new(),
        };
        let mut tasks = JoinSet::new();
        tasks.spawn(handle.clone().serve(sockets, Origin::Source));
        Ok(Self {
            local_addr,
            handle,
            tasks,
        })
    }

    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Returns the listening address, with the port that the system chose for port 0.
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Returns the query counters.
    pub fn counts(&self) -> Arc<Counts> {
        Arc::clone(&self.handle.handler.counts)
    }

    /// Stops accepting queries, waits up to a second for those in flight, and shuts down.
    pub async fn stop(mut self) {
        self.handle.stop.cancel();
        // A timeout is not an error: the remaining tasks are aborted.
        let finished = timeout(SHUTDOWN_GRACE_PERIOD, async {
            while self.tasks.join_next().await.is_some() {}
        })
        .await;
        if finished.is_err() {
            self.tasks.abort_all();
        }
    }
}

/// A handle for serving additional sockets with the table and the limits of a running [`Server`].
#[derive(Clone, Debug)]
pub struct Handle {
    handler: Arc<QueryHandler>,
    connections: FairLimiter,
    stop: CancellationToken,
}

impl Handle {
    /// Serves sockets that only one container can reach, until [`Server::stop`]. `client` is that container's
    /// key in the table.
    pub async fn serve_container(self, sockets: Sockets, client: watch::Receiver<IpAddr>) {
        self.serve(sockets, Origin::Container(client)).await;
    }

    async fn serve(self, sockets: Sockets, origin: Origin) {
        // The listeners are separate tasks, so that a flood over UDP does not starve TCP.
        let mut listeners = JoinSet::new();
        listeners.spawn(udp::serve(
            sockets.udp,
            Arc::clone(&self.handler),
            origin.clone(),
            self.stop.clone(),
        ));
        listeners.spawn(tcp::serve(
            sockets.tcp,
            self.handler,
            self.connections,
            origin,
            self.stop,
        ));
        while listeners.join_next().await.is_some() {}
    }
}

/// A UDP socket and a TCP listener on the same address and port.
#[derive(Debug)]
pub struct Sockets {
    udp: UdpSocket,
    tcp: TcpListener,
    local_addr: SocketAddr,
}

impl Sockets {
    /// Binds in the network namespace of the calling thread. Call it within a tokio runtime.
    ///
    /// # Errors
    /// Fails if the address does not exist or the port is taken.
    pub fn bind(address: SocketAddr) -> Result<Self, ServerError> {
        let udp = bind_udp(address).map_err(|source| ServerError {
            address,
            transport: "UDP",
            source,
        })?;
        let local_addr = udp.local_addr().unwrap_or(address);
        let tcp =
            skep_common::listen(local_addr, tcp::MAX_CONNECTIONS.into()).map_err(|source| ServerError {
                address: local_addr,
                transport: "TCP",
                source,
            })?;
        Ok(Self { udp, tcp, local_addr })
    }

    /// Returns the UDP and the TCP socket.
    ///
    /// # Errors
    /// Fails if the runtime cannot release them.
    pub fn into_fds(self) -> io::Result<[OwnedFd; 2]> {
        Ok([self.udp.into_std()?.into(), self.tcp.into_std()?.into()])
    }

    /// Uses copies of the result of [`Self::into_fds`], which may come from another process.
    ///
    /// # Errors
    /// Fails if the process has too many open files.
    pub fn from_fds([udp, tcp]: &[OwnedFd; 2]) -> io::Result<Self> {
        let udp = UdpSocket::from_std(udp.try_clone()?.into())?;
        Ok(Self {
            local_addr: udp.local_addr()?,
            tcp: TcpListener::from_std(tcp.try_clone()?.into())?,
            udp,
        })
    }
}

fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = std::net::UdpSocket::bind(address)?;
    socket.set_nonblocking(true)?;
    socket_buffers::enlarge_send_buffer(&socket)?;
    socket_buffers::enlarge_receive_buffer(&socket)?;
    UdpSocket::from_std(socket)
}
