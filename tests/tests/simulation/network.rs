//! Carries the TCP connections between hosts. Bytes arrive late, but in order, as with TCP: a lost packet
//! delays its connection, and a cut holds the bytes back until it heals. Connections overtake each other.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddrV4;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use socket2::{Domain, SockRef, Socket, Type};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, sleep_until};

use crate::host::{Agent, ip_of};
use crate::kernel::HostId;
use crate::kernel::sockets::{NETWORK, client_name, dialed, listener_name, named};
use crate::world::World;

/// Linux's shortest retransmission timeout.
const RETRANSMIT: Duration = Duration::from_millis(200);
const SMALL_PACKET_BYTES: usize = 1400;
/// The agent's connections give up after about this long without an acknowledgement. Their own timers cannot
/// do that here, because a simulated socket connects at once and takes all bytes.
const TCP_TIMEOUT: Duration = Duration::from_secs(3);

/// A fault of the link from one host to another. The reverse direction is a separate link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFault {
    Cut,
    /// Loses one of four packets.
    Lossy,
    /// Delays packets by up to 600 ms.
    Slow,
    /// Delays every packet by almost 500 ms.
    Distant,
    /// Drops the packets of the connections that the sender has opened, as a firewall on the receiver does.
    PortClosed,
    /// Like `PortClosed`, but the open connections keep working.
    NewConnectionsDropped,
    /// Loses the packets above [`SMALL_PACKET_BYTES`].
    LargePacketsLost,
}

#[derive(Default)]
pub struct Network {
    /// A link fault is listed once for each fault that causes it.
    faults: Mutex<BTreeMap<(HostId, HostId), Vec<LinkFault>>>,
    resets: Notify,
}

impl Network {
    /// Applies a fault to the links for a while.
    pub async fn impair(&self, links: &[(HostId, HostId)], fault: LinkFault, time: Duration) {
        for link in links {
            self.faults.lock().entry(*link).or_default().push(fault);
        }
        sleep(time).await;
        let mut faults = self.faults.lock();
        for link in links {
            let known = faults.entry(*link).or_default();
            known.swap_remove(known.iter().position(|other| *other == fault).unwrap());
        }
    }

    /// Breaks all open connections, as a firewall does that loses its table.
    pub fn reset(&self) {
        self.resets.notify_waiters();
    }

    fn has(&self, link: (HostId, HostId), fault: LinkFault) -> bool {
        let faults = self.faults.lock();
        faults.get(&link).is_some_and(|known| known.contains(&fault))
    }
}

/// Starts to carry connections.
pub fn start(world: &Arc<World>) {
    let socket = Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None).unwrap();
    socket.bind(&named(NETWORK)).unwrap();
    socket.listen(4096).unwrap();
    let listener = UnixListener::from_std(OwnedFd::from(socket).into()).unwrap();
    let world = world.clone();
    tokio::spawn(async move {
        loop {
            let (client, _) = listener.accept().await.unwrap();
            let name = SockRef::from(&client).peer_addr().unwrap();
            let (process, to) = dialed(name.as_abstract_namespace().unwrap()).unwrap();
            let mut agents = world.hosts.iter().filter_map(|host| host.agent());
            if let Some(caller) = agents.find(|agent| agent.process == process) {
                tokio::spawn(connection(world.clone(), client, caller, to));
            }
        }
    });
}

async fn connection(world: Arc<World>, client: UnixStream, caller: Arc<Agent>, to: SocketAddrV4) {
    let Some(host) = world.hosts.iter().find(|host| ip_of(host.id) == *to.ip()) else {
        return;
    };
    let there = (caller.host, host.id);
    let back = (host.id, caller.host);
    let is_dropped = [LinkFault::PortClosed, LinkFault::NewConnectionsDropped];
    if is_dropped.iter().any(|fault| world.network.has(there, *fault)) {
        return sleep(TCP_TIMEOUT).await;
    }
    let handshake = async {
        travel(&world, there).await;
        travel(&world, back).await;
    };
    // Linux gives up at last, and the caller much sooner.
    if tokio::time::timeout(Duration::from_secs(10), handshake)
        .await
        .is_err()
    {
        return;
    }
    let Some(callee) = host.agent() else { return };
    let Ok(server) = dial(&caller, &callee, to.port()) else {
        return;
    };
    let ((from_client, to_client), (from_server, to_server)) = (client.into_split(), server.into_split());
    tokio::select! {
        () = carry(&world, (&caller, from_client), (&callee, to_server), there) => {}
        () = carry(&world, (&callee, from_server), (&caller, to_client), there) => {}
        () = world.network.resets.notified() => {}
    }
}

fn dial(caller: &Agent, callee: &Agent, port: u16) -> io::Result<UnixStream> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None)?;
    socket.bind(&named(&client_name(ip_of(caller.host))))?;
    socket.connect(&named(&listener_name(callee.process, port)))?;
    UnixStream::from_std(OwnedFd::from(socket).into())
}

/// Carries one direction of a connection. Returns when the connection has ended for both sides. `opened`
/// is the link from the caller to the callee.
async fn carry(
    world: &World,
    (sender, mut input): (&Agent, OwnedReadHalf),
    (receiver, mut output): (&Agent, OwnedWriteHalf),
    opened: (HostId, HostId),
) {
    let link = (sender.host, receiver.host);
    // The socket buffers and HTTP/2's windows bound this queue. An empty packet ends the connection.
    let (send, mut packets) = mpsc::unbounded_channel::<(Instant, Vec<u8>)>();
    let sending = async {
        loop {
            let mut bytes = Vec::with_capacity(16 << 10);
            tokio::select! {
                biased;
                _ = input.read_buf(&mut bytes) => {}
                () = sender.ended.cancelled() => {}
            }
            let is_end = bytes.is_empty();
            // A host without power closes nothing.
            if !sender.has_lost_power() {
                send.send((Instant::now() + delay(world, link), bytes)).unwrap();
            }
            if is_end {
                return std::future::pending().await;
            }
        }
    };
    let receiving = async {
        while let Some((at, bytes)) = packets.recv().await {
            sleep_until(at).await;
            until_open(world, link).await;
            let is_large = bytes.len() > SMALL_PACKET_BYTES;
            if world.network.has(opened, LinkFault::PortClosed)
                || is_large && world.network.has(link, LinkFault::LargePacketsLost)
            {
                return sleep(TCP_TIMEOUT).await;
            }
            if receiver.ended.is_cancelled() {
                // The host responds with a reset.
                return travel(world, (link.1, link.0)).await;
            }
            if bytes.is_empty() || output.write_all(&bytes).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = sending => {}
        () = receiving => {}
    }
}

async fn travel(world: &World, link: (HostId, HostId)) {
    sleep(delay(world, link)).await;
    until_open(world, link).await;
}

fn delay(world: &World, link: (HostId, HostId)) -> Duration {
    let mut delay = world.millis(0..world.plan.latency_ms);
    if world.network.has(link, LinkFault::Slow) {
        delay += world.millis(0..600);
    }
    if world.network.has(link, LinkFault::Distant) {
        delay += Duration::from_millis(480);
    }
    let mut timeout = RETRANSMIT;
    while world.network.has(link, LinkFault::Lossy) && timeout < RETRANSMIT * 32 && world.one_in(4) {
        (delay, timeout) = (delay + timeout, timeout * 2);
    }
    delay
}

/// Waits for the first retransmission that gets through.
async fn until_open(world: &World, link: (HostId, HostId)) {
    let mut timeout = RETRANSMIT;
    while world.network.has(link, LinkFault::Cut) || !world.hosts[link.1].has_power() {
        sleep(timeout).await;
        timeout = (timeout * 2).min(RETRANSMIT * 32);
    }
}
