//! Proxies IPv6 clients of a container's host ports to the container's IPv4 address, as docker-proxy does in
//! Swarm. The data plane and the firewall enforce allow lists before a packet gets here.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use skep_common::limiter::{FairLimiter, FairPermit, Limits};
use skep_common::{accept, chain};
use skep_ebpf_loader::Protocol;
use socket2::{SockRef, Socket};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

/// The limits on proxied TCP connections, for all ports together. UDP has separate limits, because spoofed
/// datagrams must not evict TCP connections.
const TCP_CONNECTION_LIMITS: Limits = Limits {
    max_total: 16_384,
    max_per_client: 4096,
    grace: Duration::ZERO,
};
const UDP_FLOW_LIMITS: Limits = Limits {
    max_total: 1024,
    max_per_client: 256,
    grace: Duration::ZERO,
};
const UDP_IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The maximum number of queued datagrams per flow. Further ones are dropped.
const UDP_QUEUE_SIZE: usize = 64;
const MAX_DATAGRAM_SIZE: usize = 65_535;

/// Maps each local endpoint's overlay address to its *alias*: the address on `docker_gwbridge` at which the
/// host reaches it (`core/bridges.rs`).
pub type Aliases = BTreeMap<Ipv4Addr, Ipv4Addr>;

#[derive(Debug)]
pub struct Proxy {
    aliases: watch::Receiver<Aliases>,
    connections: FairLimiter,
    flows: FairLimiter,
}

#[derive(Clone)]
struct Target {
    aliases: watch::Receiver<Aliases>,
    container: Ipv4Addr,
    port: u16,
}

impl Target {
    fn address(&self) -> io::Result<SocketAddr> {
        let alias = self.aliases.borrow().get(&self.container).copied();
        Ok((alias.ok_or(io::ErrorKind::HostUnreachable)?, self.port).into())
    }
}

impl Proxy {
    pub fn new(aliases: watch::Receiver<Aliases>) -> Self {
        Self {
            aliases,
            connections: FairLimiter::new(TCP_CONNECTION_LIMITS),
            flows: FairLimiter::new(UDP_FLOW_LIMITS),
        }
    }

    /// Serves a non-blocking socket until the returned handle is dropped.
    ///
    /// # Errors
    /// When the runtime cannot register the socket.
    pub fn spawn(
        &self,
        socket: Socket,
        protocol: Protocol,
        container: Ipv4Addr,
        port: u16,
    ) -> io::Result<AbortOnDropHandle<()>> {
        let target = Target {
            aliases: self.aliases.clone(),
            container,
            port,
        };
        Ok(AbortOnDropHandle::new(match protocol {
            Protocol::Tcp => {
                let listener = TcpListener::from_std(socket.into())?;
                tokio::spawn(serve_tcp(listener, target, self.connections.clone()))
            }
            Protocol::Udp => {
                let socket = Arc::new(UdpSocket::from_std(socket.into())?);
                tokio::spawn(serve_udp(socket, target, self.flows.clone()))
            }
        }))
    }
}

async fn serve_tcp(listener: TcpListener, target: Target, limiter: FairLimiter) {
    let connection = |stream, client| {
        let permit = limiter.acquire(client);
        let target = target.clone();
        async move {
            if let Some(Err(error)) = permit.run_until_evicted(proxy_tcp(stream, target)).await {
                tracing::debug!(error = %chain(&error), %client, "a proxied connection failed");
            }
        }
    };
    match accept(&listener, &mut JoinSet::new(), connection).await {}
}

async fn proxy_tcp(mut client: TcpStream, target: Target) -> io::Result<()> {
    let mut container = TcpStream::connect(target.address()?).await?;
    SockRef::from(&client).set_keepalive(true)?;
    client.set_nodelay(true)?;
    container.set_nodelay(true)?;
    copy_bidirectional(&mut client, &mut container).await?;
    Ok(())
}

async fn serve_udp(socket: Arc<UdpSocket>, target: Target, limiter: FairLimiter) {
    let mut queues: HashMap<SocketAddr, mpsc::Sender<Vec<u8>>> = HashMap::new();
    let mut flows = JoinSet::new();
    loop {
        let received = tokio::select! {
            biased;
            Some(Ok(client)) = flows.join_next() => {
                queues.remove(&client);
                continue;
            }
            received = receive(&socket) => received,
        };
        let (datagram, client) = match received {
            Ok(received) => received,
            Err(error) => {
                tracing::debug!(error = %chain(&error), "cannot receive on a proxied port");
                continue;
            }
        };
        let queue = queues.entry(client).or_insert_with(|| {
            let (queue, datagrams) = mpsc::channel(UDP_QUEUE_SIZE);
            let permit = limiter.acquire(client.ip());
            let socket = socket.clone();
            let target = target.clone();
            flows.spawn(async move {
                if let Some(Err(error)) = permit
                    .run_until_evicted(proxy_udp(&socket, client, datagrams, target, &permit))
                    .await
                {
                    tracing::debug!(error = %chain(&error), %client, "a proxied UDP flow failed");
                }
                client
            });
            queue
        });
        if queue.try_send(datagram).is_err() {
            tracing::trace!(%client, "dropped a datagram of a proxied UDP flow");
        }
    }
}

async fn proxy_udp(
    socket: &UdpSocket,
    client: SocketAddr,
    mut datagrams: mpsc::Receiver<Vec<u8>>,
    target: Target,
    permit: &FairPermit,
) -> io::Result<()> {
    let container = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    container.connect(target.address()?).await?;
    loop {
        tokio::select! {
            Some(datagram) = datagrams.recv() => container.send(&datagram).await?,
            reply = receive(&container) => socket.send_to(&reply?.0, client).await?,
            () = sleep(UDP_IDLE_TIMEOUT) => return Ok(()),
        };
        permit.renew();
    }
}

/// Receives a datagram. No buffer is allocated while waiting, because a container may publish thousands of
/// ports.
async fn receive(socket: &UdpSocket) -> io::Result<(Vec<u8>, SocketAddr)> {
    socket.peek_sender().await?;
    let mut datagram = Vec::with_capacity(MAX_DATAGRAM_SIZE);
    let (_, sender) = socket.recv_buf_from(&mut datagram).await?;
    datagram.shrink_to_fit();
    Ok((datagram, sender))
}
