//! Proxies UDP flows. Each flow has its own socket to the container, which the next agent continues to use.

use std::collections::HashMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use nix::cmsg_space;
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt, sockopt,
};
use skep_common::chain;
use skep_common::limiter::FairPermit;
use socket2::Socket;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::target::Target;

const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The maximum number of queued datagrams per flow. Further ones are dropped.
const QUEUE_SIZE: usize = 64;
const MAX_DATAGRAM_SIZE: usize = 65_535;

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

    fn key(self) -> String {
        format!("{} {} {}", self.client, self.local, self.ifindex)
    }

    fn from_key(key: &str) -> Option<Self> {
        let mut words = key.split(' ');
        Some(Self {
            client: words.next()?.parse().ok()?,
            local: words.next()?.parse().ok()?,
            ifindex: words.next()?.parse().ok()?,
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

struct Server {
    socket: Arc<UdpSocket>,
    target: Target,
    queues: HashMap<Flow, mpsc::Sender<Vec<u8>>>,
    flows: JoinSet<Flow>,
}

pub fn serve(socket: Socket, target: Target) -> io::Result<impl Future<Output = ()>> {
    match socket.local_addr()?.is_ipv6() {
        true => setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?,
        false => setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?,
    }
    let mut server = Server {
        socket: Arc::new(UdpSocket::from_std(socket.into())?),
        target,
        queues: HashMap::new(),
        flows: JoinSet::new(),
    };
    for (key, container) in server.target.inherited() {
        if let Some(flow) = Flow::from_key(&key) {
            server.start(flow, Some(UdpSocket::from_std(container.into())?));
        }
    }
    Ok(server.run())
}

impl Server {
    async fn run(mut self) {
        let socket = self.socket.clone();
        loop {
            let received = tokio::select! {
                biased;
                () = self.target.handover.cancelled() => break,
                Some(Ok(flow)) = self.flows.join_next() => {
                    self.queues.remove(&flow);
                    continue;
                }
                received = socket.async_io(Interest::READABLE, || try_receive_from_client(&socket)) => received,
            };
            match received {
                Ok((datagram, flow)) => self.enqueue(datagram, flow),
                Err(error) => tracing::debug!(error = %chain(&error), "cannot receive on a proxied port"),
            }
        }
        self.target.keep_listener(&socket);
        self.flows.join_all().await;
    }

    fn enqueue(&mut self, datagram: Vec<u8>, flow: Flow) {
        if !self.queues.contains_key(&flow) {
            self.start(flow, None);
        }
        if self.queues[&flow].try_send(datagram).is_err() {
            tracing::trace!(client = %flow.client, "dropped a datagram of a proxied UDP flow");
        }
    }

    fn start(&mut self, flow: Flow, mut container: Option<UdpSocket>) {
        let (queue, datagrams) = mpsc::channel(QUEUE_SIZE);
        self.queues.insert(flow, queue);
        let (socket, target) = (self.socket.clone(), self.target.clone());
        let permit = target.limiter.acquire(flow.client.ip());
        self.flows.spawn(async move {
            let work = proxy(&socket, flow, datagrams, &mut container, &target, &permit);
            match target.handover.run_until_cancelled(permit.run_until_evicted(work)).await {
                None => container.iter().for_each(|container| target.keep(&flow.key(), container)),
                Some(Some(Err(error))) => {
                    tracing::debug!(error = %chain(&error), client = %flow.client, "a proxied UDP flow failed");
                }
                Some(_) => {}
            }
            flow
        });
    }
}

async fn proxy(
    socket: &UdpSocket,
    flow: Flow,
    mut datagrams: mpsc::Receiver<Vec<u8>>,
    container: &mut Option<UdpSocket>,
    target: &Target,
    permit: &FairPermit,
) -> io::Result<()> {
    let container = match container {
        Some(container) => container,
        empty => {
            let container = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
            container.connect(target.address().await?).await?;
            empty.insert(container)
        }
    };
    loop {
        tokio::select! {
            Some(datagram) = datagrams.recv() => container.send(&datagram).await?,
            reply = receive(container) => send_to_client(socket, &reply?, flow).await?,
            () = sleep(IDLE_TIMEOUT) => return Ok(()),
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
