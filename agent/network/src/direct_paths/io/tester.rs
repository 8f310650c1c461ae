//! Tests this node's direct paths, echoes the tests of other nodes, and writes the results to the data plane.
//! While direct paths are off, the task only waits for other nodes' tests and for requests.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::LinkAddr;
use skep_ebpf_loader::{Datapath, DatapathError, DirectPaths, ETHERTYPE_DIRECT_TEST};
use skep_host::error_format::chain;
use skep_model::Assignments;
use skep_model::api::net::PathInfo;
use socket2::Socket;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::DesiredNetworkState;
use crate::direct_paths::core::paths::{Paths, ROUND_INTERVAL};
use crate::direct_paths::core::segment::{Inputs, Segment};
use crate::direct_paths::core::test_packet::TestPacket;
use crate::floating_ip::io::raw_socket::{self, RawSocket, RawSocketError};
use crate::io::async_fd::subscribe_ethertype;
use crate::links::io::netlink::{LinkError, Links};
use crate::peers::core::probes::probe_keys;

/// How long a node's packets are accepted after its last test packet. Its permission to send ends earlier.
const ACCEPT_TIME: Duration = Duration::from_secs(3);
/// How long the interfaces, routes and neighbours are used before they are read again.
const SEGMENT_LIFETIME: Duration = Duration::from_secs(5);
/// How long a request waits for its tests.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The size of the socket's receive buffer, in bytes. It holds the echoes of all paths.
const RECV_BUFFER_SIZE: usize = 1 << 20;
const MAX_FRAME_SIZE: usize = 14 + u16::MAX as usize;

#[derive(Debug, thiserror::Error)]
enum TesterError {
    #[error("receive test packets: {0}")]
    Receive(#[source] io::Error),
    #[error(transparent)]
    Socket(#[from] RawSocketError),
    #[error(transparent)]
    Links(#[from] LinkError),
    #[error(transparent)]
    Datapath(#[from] DatapathError),
}

/// A request for the list of paths. If the tester fails, `reply` is dropped.
#[derive(Debug)]
pub struct PathRequest {
    /// Whether all paths are tested first.
    pub with_test: bool,
    pub reply: oneshot::Sender<Vec<PathInfo>>,
}

pub struct Setup {
    pub self_index: u32,
    pub address: IpAddr,
    pub data_path_port: u16,
    pub desired: watch::Receiver<DesiredNetworkState>,
    pub mtu: watch::Receiver<u32>,
    pub links: Links,
    pub maps: DirectPaths,
    pub requests: mpsc::Receiver<PathRequest>,
}

struct Tester<'a> {
    setup: &'a mut Setup,
    sender: RawSocket,
    paths: Paths,
    segment: Segment,
    devices: BTreeMap<u32, LinkAddr>,
    /// When `segment` and `devices` must be read again.
    stale_at: Duration,
    /// The requests that wait for tests, each with its deadline.
    waiting: Vec<(Duration, oneshot::Sender<Vec<PathInfo>>)>,
}

/// Runs until it is dropped. After an error, the permissions expire, and all traffic uses VXLAN.
pub async fn run(mut setup: Setup) {
    loop {
        if let Err(error) = run_tests(&mut setup).await {
            tracing::warn!(error = %chain(&error), "direct paths are not tested");
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn run_tests(setup: &mut Setup) -> Result<(), TesterError> {
    let receiver =
        subscribe_ethertype(ETHERTYPE_DIRECT_TEST, RECV_BUFFER_SIZE).map_err(TesterError::Receive)?;
    let mut tester = Tester {
        sender: RawSocket::sender()?,
        paths: Paths::new(setup.self_index, setup.data_path_port),
        segment: Segment::default(),
        devices: BTreeMap::new(),
        stale_at: Duration::ZERO,
        waiting: Vec::new(),
        setup,
    };
    let mut buffer = vec![0; MAX_FRAME_SIZE];
    let mut tick = interval(ROUND_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let is_on = tester
            .assignments()
            .swarm
            .as_ref()
            .is_some_and(|swarm| swarm.direct_paths);
        let has_rounds = is_on || !tester.waiting.is_empty();
        let setup = &mut *tester.setup;
        tokio::select! {
            _ = tick.tick(), if has_rounds => tester.start_rounds().await?,
            Ok(()) = setup.desired.changed() => {}
            Some(request) = setup.requests.recv() => tester.handle_request(request).await?,
            length = receive(&receiver, &mut buffer) => tester.handle_frame(&buffer[..length?]).await?,
        }
    }
}

async fn receive(receiver: &AsyncFd<Socket>, buffer: &mut [u8]) -> Result<usize, TesterError> {
    let received = receiver.async_io(Interest::READABLE, |mut socket| socket.read(buffer));
    received.await.map_err(TesterError::Receive)
}

impl Tester<'_> {
    fn assignments(&self) -> Arc<Assignments> {
        self.setup.desired.borrow().assignments.clone()
    }

    /// Reads the segment again if it is stale. Returns the current time.
    async fn refresh(&mut self) -> Result<Duration, TesterError> {
        let now = Datapath::now()?;
        if now < self.stale_at {
            return Ok(now);
        }
        let snapshot = self.setup.links.snapshot().await?;
        let neighbours = self.setup.links.neighbours().await?;
        let mtu = *self.setup.mtu.borrow();
        self.segment = Segment::new(&Inputs {
            assignments: &self.assignments(),
            snapshot: &snapshot,
            neighbours: &neighbours,
            self_index: self.setup.self_index,
            address: self.setup.address,
            mtu,
            has_fast_path: self.setup.maps.has_fast_path()?,
        });
        self.devices = raw_socket::devices()?;
        self.setup.maps.remove_expired_senders(now)?;
        self.stale_at = now + SEGMENT_LIFETIME;
        Ok(Datapath::now()?)
    }

    async fn start_rounds(&mut self) -> Result<(), TesterError> {
        let mut now = Datapath::now()?;
        let traffic = self.setup.maps.take_traffic(now)?;
        if !traffic.is_empty() {
            now = self.refresh().await?;
        }
        for (address, traffic) in traffic {
            if let Some(node) = self.segment.indexes.get(&IpAddr::V4(address)) {
                self.paths.record_traffic(*node, traffic, now);
            }
        }
        let packets = self.paths.poll(&self.segment, now, rand::random::<u64>);
        self.send(&packets);
        let is_late = self.waiting.first().is_some_and(|(deadline, _)| *deadline <= now);
        if is_late {
            self.paths.cancel_requests();
        }
        if !self.waiting.is_empty() && !self.paths.has_requests() {
            for (_, reply) in std::mem::take(&mut self.waiting) {
                self.reply(reply, now);
            }
        }
        Ok(())
    }

    async fn handle_request(&mut self, request: PathRequest) -> Result<(), TesterError> {
        if !request.with_test {
            self.reply(request.reply, Datapath::now()?);
            return Ok(());
        }
        self.stale_at = Duration::ZERO;
        let now = self.refresh().await?;
        self.paths.request_all(&self.segment);
        self.waiting.push((now + REQUEST_TIMEOUT, request.reply));
        Ok(())
    }

    fn reply(&self, reply: oneshot::Sender<Vec<PathInfo>>, now: Duration) {
        let assignments = self.assignments();
        let peers = assignments.peers.values();
        let names: BTreeMap<u32, &String> = peers.map(|peer| (peer.index, &peer.hostname)).collect();
        let name = |node: u32| {
            names
                .get(&node)
                .map_or_else(|| node.to_string(), |name| name.to_string())
        };
        // A send fails only if the requester has given up waiting.
        drop(reply.send(self.paths.list(&self.segment, now, name)));
    }

    async fn handle_frame(&mut self, frame: &[u8]) -> Result<(), TesterError> {
        let Some(packet) = probe_keys(&self.assignments()).open(|key| TestPacket::decode(key, frame)) else {
            return Ok(());
        };
        let now = self.refresh().await?;
        let (node, receiver) = packet.nodes();
        let Some(peer) = self.segment.peer(node) else {
            return Ok(());
        };
        // The signed MAC address must be the neighbour's, so a forged ARP reply gains nothing.
        if receiver != self.setup.self_index
            || (packet.source_mac, packet.destination_mac) != (peer.link.peer_mac, peer.link.own_mac)
        {
            return Ok(());
        }
        let maps = &mut self.setup.maps;
        let is_on = maps.is_on()?;
        match packet.echo {
            Some(accepts) => {
                if let Some(until) = self.paths.record_echo(&packet, is_on && accepts, now) {
                    maps.permit(peer.address, &peer.link, packet.round.traffic, until)?;
                }
            }
            None => {
                if is_on {
                    maps.accept(peer.link.peer_mac, node, peer.address, now + ACCEPT_TIME)?;
                }
                self.send(&[packet.echo(is_on)]);
            }
        }
        Ok(())
    }

    fn send(&self, packets: &[TestPacket]) {
        if packets.is_empty() {
            return;
        }
        let keys = probe_keys(&self.assignments());
        let Some(key) = keys.signing_key() else { return };
        for packet in packets {
            let (_, node) = packet.nodes();
            let peer = self.segment.peer(node);
            // A packet that cannot be sent counts as lost.
            if let Some(device) = peer.and_then(|peer| self.devices.get(&peer.link.ifindex))
                && let Err(error) = self.sender.send(device, &packet.encode(key))
            {
                tracing::debug!(error = %chain(&error), node, "cannot send a test of a direct path");
            }
        }
    }
}
