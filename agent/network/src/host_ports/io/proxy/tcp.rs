//! Proxies TCP connections. A byte leaves its receive queue only after it is written to the other socket. A
//! connection thus has no state in this process, and the next agent can continue it.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Shutdown};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::sys::socket::{MsgFlags, recv};
use skep_common::{accept, chain};
use socket2::{SockRef, Socket};
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::task::coop::consume_budget;

use super::target::Target;

/// The max number of bytes that one step forwards.
const CHUNK_SIZE: usize = 32 << 10;
/// This suffix on the key of a client's socket gives the key of the container's.
const CONTAINER_SUFFIX: &str = "+";

struct Connection {
    address: IpAddr,
    client: TcpStream,
    container: Option<TcpStream>,
}

pub fn serve(socket: Socket, target: Target) -> io::Result<impl Future<Output = ()>> {
    let listener = TcpListener::from_std(socket.into())?;
    let inherited = inherit(&target)?;
    Ok(async move {
        let mut tasks = JoinSet::from_iter(inherited.into_iter().map(|one| one.run(target.clone())));
        let start = |client, address| {
            let container = None;
            Connection {
                address,
                client,
                container,
            }
            .run(target.clone())
        };
        target
            .handover
            .run_until_cancelled(accept(&listener, &mut tasks, start))
            .await;
        target.keep_listener(&listener);
        tasks.join_all().await;
    })
}

fn inherit(target: &Target) -> io::Result<Vec<Connection>> {
    let register = |socket: OwnedFd| TcpStream::from_std(socket.into());
    let (mut sockets, mut connections) = (target.inherited(), Vec::new());
    while let Some((key, client)) = sockets.pop_first() {
        let address = key.split_once(' ').and_then(|(_, address)| address.parse().ok());
        let container = sockets.remove(&format!("{key}{CONTAINER_SUFFIX}"));
        if let Some(address) = address {
            connections.push(Connection {
                address,
                client: register(client)?,
                container: container.map(register).transpose()?,
            });
        }
    }
    Ok(connections)
}

impl Connection {
    fn run(mut self, target: Target) -> impl Future<Output = ()> {
        let permit = target.limiter.acquire(self.address);
        async move {
            let work = permit.run_until_evicted(self.proxy(&target));
            match target.handover.run_until_cancelled(work).await {
                None => self.keep(&target),
                Some(Some(Err(error))) => {
                    tracing::debug!(error = %chain(&error), client = %self.address, "a proxied connection failed");
                }
                Some(_) => {}
            }
        }
    }

    async fn proxy(&mut self, target: &Target) -> io::Result<()> {
        let container = match &mut self.container {
            Some(container) => container,
            empty => {
                let container = TcpStream::connect(target.address().await?).await?;
                SockRef::from(&self.client).set_keepalive(true)?;
                container.set_nodelay(true)?;
                empty.insert(container)
            }
        };
        tokio::try_join!(forward(&self.client, container), forward(container, &self.client)).map(drop)
    }

    fn keep(&self, target: &Target) {
        // A closed connection can have unread bytes, and then has no peer address.
        let key = format!("{} {}", rand::random::<u64>(), self.address);
        target.keep(&key, &self.client);
        if let Some(container) = &self.container {
            target.keep(&format!("{key}{CONTAINER_SUFFIX}"), container);
        }
    }
}

/// Forwards one direction until its end. It is cancel safe, and can be repeated after the end.
async fn forward(from: &TcpStream, to: &TcpStream) -> io::Result<()> {
    loop {
        from.readable().await?;
        to.writable().await?;
        match forward_chunk(from, to) {
            Ok(0) => break,
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
            _ => consume_budget().await,
        }
    }
    match SockRef::from(to).shutdown(Shutdown::Write) {
        Err(error) if error.kind() == ErrorKind::NotConnected => Ok(()),
        result => result,
    }
}

/// Returns the number of bytes, which is 0 at the end of the stream.
fn forward_chunk(from: &TcpStream, to: &TcpStream) -> io::Result<usize> {
    let (socket, mut buffer) = (from.as_raw_fd(), [0; CHUNK_SIZE]);
    let length = from.try_io(Interest::READABLE, || {
        Ok(recv(socket, &mut buffer, MsgFlags::MSG_PEEK)?)
    })?;
    if length == 0 {
        return Ok(0);
    }
    let written = to.try_write(&buffer[..length])?;
    // `MSG_TRUNC` discards the bytes without a copy (tcp(7)).
    Ok(recv(socket, &mut buffer[..written], MsgFlags::MSG_TRUNC)?)
}
