//! Proxies the clients of a container's host ports that the firewall does not forward, as docker-proxy does in
//! Swarm. These are most IPv6 clients (see `core/ipv6.rs`), and the clients that an administrator's `REDIRECT`
//! rule sends to the port. If the host filters input, the proxy also serves the node's own containers. With
//! `"iptables": false`, it serves all clients (`core/docker_settings.rs`).
//! The data plane and the firewall enforce allow lists before a packet gets here.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use nix::cmsg_space;
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt, sockopt,
};
use skep_common::limiter::{FairLimiter, FairPermit, Limits};
use skep_common::{accept, chain};
use skep_ebpf_loader::Protocol;
use socket2::{SockRef, Socket};
use tokio::io::{Interest, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

/// The max number of proxied TCP connections, for all ports together. Each takes one of the host's 28,232
/// ephemeral ports. UDP flows are counted separately, because spoofed datagrams must not evict connections.
const MAX_FLOWS: usize = 16_384;
/// One client may use all `MAX_FLOWS`, because that client may be a load balancer or a resolver.
const LIMITS: Limits = Limits {
    max_total: MAX_FLOWS,
    max_per_client: MAX_FLOWS,
    grace: Duration::ZERO,
};
const UDP_IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The maximum number of queued datagrams per flow. Further ones are dropped.
const UDP_QUEUE_SIZE: usize = 64;
const MAX_DATAGRAM_SIZE: usize = 65_535;

/// Maps each local endpoint's overlay address to its *alias*: the address on `docker_gwbridge` at which the
/// host reaches it (`bridges/core/gwbridge.rs`).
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

/// A UDP client and the address that it dialed. The client drops replies from any other address.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Flow {
    client: SocketAddr,
    /// If unspecified, the route chooses the address.
    local: IpAddr,
    /// The interface of a link-local `local`. Otherwise 0, so that the route chooses the interface.
    ifindex: u32,
}

impl Flow {
    /// Returns `None` for a broadcast or multicast. The rules that keep containers from restricted ports do
    /// not cover these.
    fn v4(client: SocketAddr, destination: libc::in_pktinfo) -> Option<Self> {
        let dialed = destination.ipi_addr.s_addr;
        (dialed == destination.ipi_spec_dst.s_addr).then(|| Self {
            client,
            local: dialed.to_ne_bytes().into(),
            ifindex: 0,
        })
    }

    fn v6(client: SocketAddr, destination: libc::in6_pktinfo) -> Self {
        let dialed = Ipv6Addr::from(destination.ipi6_addr.s6_addr);
        Self {
            client,
            // A multicast address cannot be a source.
            local: if dialed.is_multicast() {
                Ipv6Addr::UNSPECIFIED.into()
            } else {
                dialed.into()
            },
            ifindex: if dialed.is_unicast_link_local() {
                destination.ipi6_ifindex
            } else {
                0
            },
        }
    }
}

impl Proxy {
    pub fn new(aliases: watch::Receiver<Aliases>) -> Self {
        Self {
            aliases,
            connections: FairLimiter::new(LIMITS),
            flows: FairLimiter::new(LIMITS),
        }
    }

    /// Serves a non-blocking socket until the returned handle is dropped.
    ///
    /// # Errors
    /// When the socket cannot be configured, or the runtime cannot register it.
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
                match socket.local_addr()?.is_ipv6() {
                    true => setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?,
                    false => setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?,
                }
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
    let mut queues: HashMap<Flow, mpsc::Sender<Vec<u8>>> = HashMap::new();
    let mut flows = JoinSet::new();
    loop {
        let received = tokio::select! {
            biased;
            Some(Ok(flow)) = flows.join_next() => {
                queues.remove(&flow);
                continue;
            }
            received = socket.async_io(Interest::READABLE, || try_receive_from_client(&socket)) => received,
        };
        let (datagram, flow) = match received {
            Ok(received) => received,
            Err(error) => {
                tracing::debug!(error = %chain(&error), "cannot receive on a proxied port");
                continue;
            }
        };
        let client = flow.client;
        let queue = queues.entry(flow).or_insert_with(|| {
            let (queue, datagrams) = mpsc::channel(UDP_QUEUE_SIZE);
            let permit = limiter.acquire(client.ip());
            let socket = socket.clone();
            let target = target.clone();
            flows.spawn(async move {
                if let Some(Err(error)) = permit
                    .run_until_evicted(proxy_udp(&socket, flow, datagrams, target, &permit))
                    .await
                {
                    tracing::debug!(error = %chain(&error), %client, "a proxied UDP flow failed");
                }
                flow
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
    flow: Flow,
    mut datagrams: mpsc::Receiver<Vec<u8>>,
    target: Target,
    permit: &FairPermit,
) -> io::Result<()> {
    let container = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    container.connect(target.address()?).await?;
    loop {
        tokio::select! {
            Some(datagram) = datagrams.recv() => container.send(&datagram).await?,
            reply = receive(&container) => send_to_client(socket, &reply?, flow).await?,
            () = sleep(UDP_IDLE_TIMEOUT) => return Ok(()),
        };
        permit.renew();
    }
}

/// Receives a datagram without waiting.
fn try_receive_from_client(socket: &UdpSocket) -> io::Result<(Vec<u8>, Flow)> {
    let mut datagram = vec![0; MAX_DATAGRAM_SIZE];
    let mut buffers = [IoSliceMut::new(&mut datagram)];
    let mut control = cmsg_space!(libc::in6_pktinfo);
    let flags = MsgFlags::empty();
    let message = recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut buffers, Some(&mut control), flags)?;
    let client = message.address.and_then(|address| {
        let v4 = address.as_sockaddr_in().map(|v4| SocketAddr::from(*v4));
        v4.or_else(|| address.as_sockaddr_in6().map(|v6| SocketAddr::from(*v6)))
    });
    let flow = message.cmsgs()?.find_map(|part| match part {
        ControlMessageOwned::Ipv4PacketInfo(destination) => Flow::v4(client?, destination),
        ControlMessageOwned::Ipv6PacketInfo(destination) => Some(Flow::v6(client?, destination)),
        _ => None,
    });
    let flow = flow.ok_or_else(|| io::Error::other("the datagram is not for an address of this host"))?;
    let length = message.bytes;
    datagram.truncate(length);
    datagram.shrink_to_fit();
    Ok((datagram, flow))
}

async fn send_to_client(socket: &UdpSocket, datagram: &[u8], flow: Flow) -> io::Result<usize> {
    let client = SockaddrStorage::from(flow.client);
    let send_with = |source: ControlMessage<'_>| {
        let buffers = [IoSlice::new(datagram)];
        let flags = MsgFlags::empty();
        sendmsg(socket.as_raw_fd(), &buffers, &[source], flags, Some(&client)).map_err(io::Error::from)
    };
    let send = || match flow.local {
        IpAddr::V4(local) => send_with(ControlMessage::Ipv4PacketInfo(&libc::in_pktinfo {
            ipi_ifindex: 0,
            ipi_spec_dst: libc::in_addr {
                s_addr: u32::from_ne_bytes(local.octets()),
            },
            ipi_addr: libc::in_addr { s_addr: 0 },
        })),
        IpAddr::V6(local) => send_with(ControlMessage::Ipv6PacketInfo(&libc::in6_pktinfo {
            ipi6_addr: libc::in6_addr {
                s6_addr: local.octets(),
            },
            ipi6_ifindex: flow.ifindex,
        })),
    };
    socket.async_io(Interest::WRITABLE, send).await
}

/// Receives a datagram. No buffer is allocated while waiting, because a container may publish thousands of
/// ports.
async fn receive(socket: &UdpSocket) -> io::Result<Vec<u8>> {
    socket.peek_sender().await?;
    let mut datagram = Vec::with_capacity(MAX_DATAGRAM_SIZE);
    socket.recv_buf_from(&mut datagram).await?;
    datagram.shrink_to_fit();
    Ok(datagram)
}

#[cfg(test)]
mod tests {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    use socket2::{Domain, Type};
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn udp_reply_comes_from_the_dialed_address() {
        // The loopback has only one IPv6 address, so the test dials IPv4 addresses of a dual-stack socket.
        let dual_stack = Socket::new(Domain::IPV6, Type::DGRAM.nonblocking(), None).unwrap();
        dual_stack.set_only_v6(false).unwrap();
        check_udp_replies(dual_stack, Ipv6Addr::UNSPECIFIED.into()).await;
        let v4 = Socket::new(Domain::IPV4, Type::DGRAM.nonblocking(), None).unwrap();
        check_udp_replies(v4, Ipv4Addr::UNSPECIFIED.into()).await;
    }

    #[tokio::test]
    async fn one_client_keeps_its_udp_flows_while_there_is_room() {
        const FLOWS: usize = 1500;
        let (_, max_files) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        setrlimit(Resource::RLIMIT_NOFILE, max_files, max_files).unwrap();
        let localhost = Ipv4Addr::LOCALHOST;
        let container = UdpSocket::bind((localhost, 0)).await.unwrap();
        let socket = Socket::new(Domain::IPV4, Type::DGRAM.nonblocking(), None).unwrap();
        socket.bind(&SocketAddr::from((localhost, 0)).into()).unwrap();
        let dialed = socket.local_addr().unwrap().as_socket().unwrap();
        let (_sender, aliases) = watch::channel(Aliases::from([(localhost, localhost)]));
        let port = container.local_addr().unwrap().port();
        let _serving = Proxy::new(aliases)
            .spawn(socket, Protocol::Udp, localhost, port)
            .unwrap();

        let mut buffer = [0; 16];
        let mut flows = Vec::new();
        for _ in 0..FLOWS {
            let client = UdpSocket::bind((localhost, 0)).await.unwrap();
            client.send_to(b"ping", dialed).await.unwrap();
            flows.push((client, container.recv_from(&mut buffer).await.unwrap().1));
        }
        for (number, (client, sender)) in flows.iter().enumerate() {
            container.send_to(b"pong", sender).await.unwrap();
            let reply = timeout(Duration::from_secs(10), client.recv(&mut buffer)).await;
            assert!(matches!(reply, Ok(Ok(4))), "flow {number}: {reply:?}");
        }
    }

    async fn check_udp_replies(socket: Socket, wildcard: IpAddr) {
        let localhost = Ipv4Addr::LOCALHOST;
        let container = UdpSocket::bind((localhost, 0)).await.unwrap();
        let container_port = container.local_addr().unwrap().port();
        socket.bind(&SocketAddr::new(wildcard, 0).into()).unwrap();
        let port = socket.local_addr().unwrap().as_socket().unwrap().port();
        let (_sender, aliases) = watch::channel(Aliases::from([(localhost, localhost)]));
        let proxy = Proxy::new(aliases);
        let _serving = proxy
            .spawn(socket, Protocol::Udp, localhost, container_port)
            .unwrap();

        let client = UdpSocket::bind((localhost, 0)).await.unwrap();
        let mut buffer = [0; 16];
        for host in [8, 9] {
            let dialed = SocketAddr::from((Ipv4Addr::new(127, 0, 0, host), port));
            client.send_to(b"ping", dialed).await.unwrap();
            let (length, sender) = container.recv_from(&mut buffer).await.unwrap();
            container.send_to(&buffer[..length], sender).await.unwrap();
            let (length, source) = client.recv_from(&mut buffer).await.unwrap();
            assert_eq!(&buffer[..length], b"ping");
            assert_eq!(source, dialed);
        }
    }
}
