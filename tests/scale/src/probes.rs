//! The probes between the real node and all other nodes. A complete failure detector for each light node
//! would need gigabytes, so this file plays only their part towards the real node, in an idle swarm. The
//! addresses of all light nodes must be local.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IoSlice;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::libc;
use nix::sys::socket::{ControlMessage, MsgFlags, SockaddrIn, sendmsg, setsockopt, sockopt};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use skep_failover::protocol::{Envelope, INTERVAL, MAX_LEN, Message, Part, observers};
use skep_failover::{DEFAULT_PORT, Keys};
use tokio::net::UdpSocket;
use tokio::time::interval;

/// A round of probes is spread over this many steps, because real nodes do not send in step.
const STEPS_PER_ROUND: u32 = 50;
/// A datagram that acknowledges an older one gets a query as its reply.
const MAX_ACK_AGE: Duration = Duration::from_secs(3);
const RECEIVE_BUFFER: usize = 8 << 20;
const BOOT: u64 = 1;

/// What the probes need from the managers.
#[derive(Serialize, Deserialize)]
pub struct Members {
    pub key: [u8; 32],
    /// The address of each node, by index.
    pub addresses: BTreeMap<u32, Ipv4Addr>,
}

/// Counts of datagrams.
#[derive(Default)]
pub struct Traffic {
    pub from_real_node: u32,
    pub to_real_node: u32,
    /// The datagrams in which the real node suspects another node.
    pub suspicions: u32,
}

struct LightPeer {
    address: Ipv4Addr,
    is_probing: bool,
    /// The envelope of the real node's latest datagram, and the time of its arrival.
    latest: Option<(Envelope, Instant)>,
    last_sent: Option<Instant>,
}

struct Probes {
    socket: UdpSocket,
    keys: Keys,
    real_index: u32,
    real_address: SockaddrIn,
    peers: BTreeMap<u32, LightPeer>,
    sequence: u64,
    traffic: Arc<Mutex<Traffic>>,
}

/// Plays all members but the one with `real_address`. Returns only with an error.
pub async fn run(members: Members, real_address: Ipv4Addr, traffic: Arc<Mutex<Traffic>>) -> Result<!> {
    let real = members
        .addresses
        .iter()
        .find(|(_, address)| **address == real_address);
    let real_index = *real.context("the real node is no member")?.0;
    let indexes: BTreeSet<u32> = members.addresses.keys().copied().collect();
    let observers = observers(&indexes);
    let light_peer = |(index, address): (u32, Ipv4Addr)| {
        let peer = LightPeer {
            address,
            is_probing: observers[&real_index].contains(&index),
            latest: None,
            last_sent: None,
        };
        (index != real_index).then_some((index, peer))
    };
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, DEFAULT_PORT)).await?;
    setsockopt(&socket, sockopt::RcvBufForce, &RECEIVE_BUFFER)?;
    let mut probes = Probes {
        socket,
        keys: Keys::new([members.key]),
        real_index,
        real_address: SocketAddrV4::new(real_address, DEFAULT_PORT).into(),
        peers: members.addresses.into_iter().filter_map(light_peer).collect(),
        sequence: 0,
        traffic,
    };
    let mut ticks = interval(INTERVAL / STEPS_PER_ROUND);
    let mut buffer = [0; MAX_LEN];
    let mut step = 0;
    loop {
        tokio::select! {
            received = probes.socket.recv(&mut buffer) => probes.receive(&buffer[..received?])?,
            _ = ticks.tick() => {
                step += 1;
                probes.send_due(step)?;
            }
        }
    }
}

impl Probes {
    fn receive(&mut self, bytes: &[u8]) -> Result<()> {
        let Some(Message { envelope, parts }) = self.keys.open(|key| Message::open(key, bytes)) else {
            // An echo packet, which the real node sends to a peer that it has not heard from yet.
            return Ok(());
        };
        let is_suspicion = |part: &Part| matches!(part, Part::Suspected(nodes) if !nodes.is_empty());
        let mut traffic = self.traffic.lock();
        traffic.from_real_node += 1;
        traffic.suspicions += u32::from(parts.iter().any(is_suspicion));
        drop(traffic);
        let peer = self.peers.get_mut(&envelope.receiver);
        let peer = peer.context("the real node probes an unknown node")?;
        peer.latest = Some((envelope, Instant::now()));
        let is_stale =
            envelope.ack_boot != BOOT || peer.last_sent.is_none_or(|at| at.elapsed() > MAX_ACK_AGE);
        if is_stale || envelope.is_query {
            let is_query = is_stale && !peer.is_probing;
            self.send(envelope.receiver, is_query, envelope.is_urgent)?;
        }
        Ok(())
    }

    /// A peer that probes the real node sends in each round. Each other peer queries one node in each round,
    /// so the real node gets about one query in each round.
    fn send_due(&mut self, step: u32) -> Result<()> {
        let count = self.peers.len() as u32;
        let is_due = |(&index, peer): (&u32, &LightPeer)| {
            let (offset, period) = if peer.is_probing {
                (7 * index, STEPS_PER_ROUND)
            } else {
                (STEPS_PER_ROUND * index, STEPS_PER_ROUND * count)
            };
            (step + offset)
                .is_multiple_of(period)
                .then_some((index, !peer.is_probing))
        };
        let due: Vec<(u32, bool)> = self.peers.iter().filter_map(is_due).collect();
        due.into_iter()
            .try_for_each(|(index, is_query)| self.send(index, is_query, false))
    }

    fn send(&mut self, sender: u32, is_query: bool, is_urgent: bool) -> Result<()> {
        let peer = self.peers.get_mut(&sender).context("no such light node")?;
        peer.last_sent = Some(Instant::now());
        let hold = peer
            .latest
            .map_or(Duration::ZERO, |(_, arrived)| arrived.elapsed());
        self.sequence += 1;
        let message = Message {
            envelope: Envelope {
                sender,
                receiver: self.real_index,
                boot: BOOT,
                sequence: self.sequence,
                ack_boot: peer.latest.map_or(0, |(latest, _)| latest.boot),
                ack_sequence: peer.latest.map_or(0, |(latest, _)| latest.sequence),
                hold_us: u32::try_from(hold.as_micros()).unwrap_or(u32::MAX),
                is_urgent,
                is_query,
                is_calm: false,
                is_alarm: false,
            },
            parts: vec![Part::Suspected(Vec::new())],
        };
        let bytes = message.seal(self.keys.signing_key().context("there is no key")?);
        let source = libc::in_pktinfo {
            ipi_ifindex: 0,
            ipi_spec_dst: libc::in_addr {
                s_addr: u32::from_ne_bytes(peer.address.octets()),
            },
            ipi_addr: libc::in_addr { s_addr: 0 },
        };
        sendmsg(
            self.socket.as_raw_fd(),
            &[IoSlice::new(&bytes)],
            &[ControlMessage::Ipv4PacketInfo(&source)],
            MsgFlags::empty(),
            Some(&self.real_address),
        )
        .context("send a probe")?;
        self.traffic.lock().to_real_node += 1;
        Ok(())
    }
}
