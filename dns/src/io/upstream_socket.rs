//! Opens sockets to other name servers. A socket is opened either on the node or in a container's network
//! namespace, where Docker's own resolver answers. Sockets in a container get a firewall mark, so that
//! firewall rules skip them.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::thread;

use nix::sched::{CloneFlags, setns};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, setsockopt, socket, sockopt};
use skep_common::address::wildcard;
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::sync::{Semaphore, oneshot};

use crate::table::ContainerResolver;

/// The SO_MARK ("skdn") of queries that this server sends from inside a container's namespace. Firewall rules
/// in that namespace redirect the container's queries to this server, but skip packets with this mark.
pub const CONTAINER_QUERY_MARK: u32 = 0x736b_646e;

/// Limits the threads that open sockets in containers. A burst of queries waits here.
static NAMESPACE_THREADS: Semaphore = Semaphore::const_new(16);

/// A name server, and the network namespace from which it is queried.
#[derive(Debug)]
pub enum Target {
    Host(SocketAddr),
    Container(ContainerResolver),
}

impl Target {
    pub fn address(&self) -> SocketAddr {
        match self {
            Self::Host(address) => *address,
            Self::Container(server) => server.address,
        }
    }

    /// Opens a connected UDP socket, which receives only from this server.
    pub async fn udp(&self) -> io::Result<UdpSocket> {
        let socket = match self {
            Self::Host(address) => UdpSocket::bind((wildcard(address.ip()), 0)).await?,
            Self::Container(server) => {
                UdpSocket::from_std(open_in_namespace(server, SockType::Datagram).await?.into())?
            }
        };
        socket.connect(self.address()).await?;
        Ok(socket)
    }

    pub async fn tcp(&self) -> io::Result<TcpStream> {
        match self {
            Self::Host(address) => TcpStream::connect(*address).await,
            Self::Container(server) => {
                let socket = open_in_namespace(server, SockType::Stream).await?;
                TcpSocket::from_std_stream(socket.into())
                    .connect(server.address)
                    .await
            }
        }
    }
}

/// Opens a socket in the container's namespace. Entering a namespace affects the whole thread, so this uses a
/// short-lived thread. The socket stays in the namespace after the thread exits.
async fn open_in_namespace(server: &ContainerResolver, kind: SockType) -> io::Result<OwnedFd> {
    let permit = NAMESPACE_THREADS.acquire().await.map_err(io::Error::other)?;
    let (sender, receiver) = oneshot::channel();
    let server = server.clone();
    thread::Builder::new()
        .name("dns-inside".to_string())
        .spawn(move || {
            // A send error is ignored: the receiver is gone if the query has timed out.
            drop(sender.send(enter_and_open(&server, kind)));
            drop(permit);
        })?;
    receiver.await.map_err(io::Error::other)?
}

fn enter_and_open(server: &ContainerResolver, kind: SockType) -> io::Result<OwnedFd> {
    setns(File::open(&server.namespace)?, CloneFlags::CLONE_NEWNET)?;
    let family = match server.address {
        SocketAddr::V4(_) => AddressFamily::Inet,
        SocketAddr::V6(_) => AddressFamily::Inet6,
    };
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let socket = socket(family, kind, flags, None)?;
    setsockopt(&socket, sockopt::Mark, &CONTAINER_QUERY_MARK)?;
    Ok(socket)
}
