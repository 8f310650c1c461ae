//! Tracks this node's connectivity tests to other nodes, and decides which network faults are reported and
//! when. Each peer has a plain path and possibly an encrypted one. `path_check.rs` tests a
//! single path, and `messages.rs` has the messages.
//! `control/orchestrator/src/network/connectivity.rs` decides which nodes test each other.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use skep_failover::{PathFault, Silence};
use skep_model::connectivity::{neighbours, test_peers};
use skep_model::{Assignments, PeerAssignment};

use crate::connectivity::core::frame::{PathKind, TestFrame, TestKind};
use crate::connectivity::core::messages::{ConnectivityFault, TrafficKind};
use crate::connectivity::core::path_check::{PathCheck, PathFailure};
use crate::encryption::core::tunnel::encrypted_mtu;
use crate::peers::core::peer_addresses;

/// How long a newly joined node may stay silent before a fault is reported. This is in addition to the 5 s
/// that the liveness probes need to detect the silence.
const NEW_NODE_SILENCE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait before reporting a fault when an established node is silent. The silence may not be a
/// network fault: the node's agent may be restarting, or its host may be dead. The managers need 15 s to
/// notice a dead host.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long to wait before reporting NAT when an established node sends from another address. The node's
/// address may have changed, and this node learns that from the managers.
const ADDRESS_CHANGE_TIMEOUT: Duration = Duration::from_secs(15);
/// The first test of an encrypted path waits this long, so that the two nodes can learn each other's keys.
const KEY_EXCHANGE_DELAY: Duration = Duration::from_secs(5);
/// A node counts as new for this long after its network first comes up.
const NEW_NODE_PERIOD: Duration = Duration::from_secs(60);
/// The interval between tests of a working path to one of this node's two neighbours. It is short, so that a
/// newly closed port is noticed within a minute. Other paths use `TEST_INTERVAL`. When one path seems broken,
/// all paths are tested at once.
const NEIGHBOUR_TEST_INTERVAL: Duration = Duration::from_secs(15);
const TEST_INTERVAL: Duration = Duration::from_secs(600);

/// The state of this node's connectivity tests. All times share one arbitrary origin.
#[derive(Debug)]
pub struct ConnectivityChecker {
    self_index: u32,
    peers: BTreeMap<u32, TestedPeer>,
    /// The indexes of the nodes that were already seen with a running network. Such a node does not count as
    /// newly joined when it comes back. After an agent restart, this is `None` until the first
    /// [`Self::set_peers`], which marks all current nodes as seen.
    known_nodes: Option<BTreeSet<u32>>,
    next_run_id: u64,
    /// Whether any path seems broken. When this becomes `true`, all paths are tested once.
    has_suspect_path: bool,
}

#[derive(Debug)]
struct TestedPeer {
    address: IpAddr,
    /// The size of the largest packet that a container may send between this node and the peer.
    mtu: u32,
    /// When the peer first came up; `None` if this node did not see it come up.
    up_since: Option<Duration>,
    probe_fault: PathFault,
    /// The time from which the unexpected source address in `probe_fault` is reported as NAT.
    nat_due: Option<Duration>,
    /// When the peer stopped responding to probes. If the unencrypted path was already broken at that time,
    /// `failure_before_silence` holds that failure.
    silent_since: Option<Duration>,
    failure_before_silence: Option<PathFailure>,
    /// The test of the unencrypted path to the peer.
    plain: PathCheck,
    /// The peer's address in the WireGuard tunnel, and the test of that encrypted path. `None` if no network
    /// is encrypted.
    tunnel: Option<(IpAddr, PathCheck)>,
}

/// A test packet that the caller must send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Packet {
    pub to: IpAddr,
    pub test: TestFrame,
    /// The size of the inner packet in bytes. 0 means that the packet is not padded.
    pub size: u32,
}

/// Each node's addresses inside the tunnel of encrypted networks, by node index. Packets are sent to the last
/// address.
pub type TunnelAddresses = BTreeMap<u32, Vec<Ipv4Addr>>;

impl ConnectivityChecker {
    /// Creates a checker. Set `is_new` if this node has just joined the swarm. `first_run_id` seeds the ids
    /// of test runs, and should differ at each agent start.
    pub fn new(self_index: u32, is_new: bool, first_run_id: u64) -> Self {
        Self {
            self_index,
            peers: BTreeMap::new(),
            known_nodes: is_new.then(BTreeSet::new),
            next_run_id: first_run_id,
            has_suspect_path: false,
        }
    }

    /// Chooses which of the swarm's nodes to test. `mtu` is the size of the largest packet that a container
    /// on this node may send.
    pub fn set_peers(
        &mut self,
        assignments: &Assignments,
        tunnel_addresses: &TunnelAddresses,
        mtu: u32,
        now: Duration,
    ) {
        // An MTU of 0 means that the peer's network is not running yet.
        let is_up = |peer: &&PeerAssignment| peer.index != self.self_index && peer.ready && peer.mtu != 0;
        let up: BTreeMap<u32, &PeerAssignment> = assignments
            .peers
            .values()
            .filter(is_up)
            .map(|peer| (peer.index, peer))
            .collect();
        let nodes: BTreeSet<u32> = up.keys().copied().chain([self.self_index]).collect();
        let chosen = test_peers(self.self_index, &nodes, &managers(assignments));
        let near = neighbours(self.self_index, &nodes);
        self.peers.retain(|index, _| chosen.contains(index));
        let with_network = assignments.peers.values().filter(|peer| peer.mtu != 0);
        let with_network: BTreeSet<u32> = with_network.map(|peer| peer.index).collect();
        let seen_before = self
            .known_nodes
            .replace(with_network.clone())
            .unwrap_or(with_network);
        for peer in chosen.iter().filter_map(|index| up.get(index)) {
            let Some(address) = peer_addresses::peer_address(assignments, peer) else {
                continue;
            };
            let interval = if near.contains(&peer.index) {
                NEIGHBOUR_TEST_INTERVAL
            } else {
                TEST_INTERVAL
            };
            let was_seen = seen_before.contains(&peer.index);
            let tested = self.peers.entry(peer.index).or_insert_with(|| TestedPeer {
                address,
                mtu,
                up_since: (!was_seen).then_some(now),
                probe_fault: PathFault::default(),
                nat_due: None,
                silent_since: None,
                failure_before_silence: None,
                plain: PathCheck::new(now, interval, was_seen),
                tunnel: None,
            });
            tested.address = address;
            tested.mtu = mtu.min(peer.mtu);
            tested.plain.set_interval(interval, now);
            let is_old = tested.up_since.is_none();
            let tunnel_address = tunnel_addresses
                .get(&peer.index)
                .and_then(|addresses| addresses.last());
            tested.tunnel = tunnel_address.map(|tunnel_address| {
                let check = tested.tunnel.take().map(|(_, check)| check);
                let mut check =
                    check.unwrap_or_else(|| PathCheck::new(now + KEY_EXCHANGE_DELAY, interval, is_old));
                check.set_interval(interval, now);
                (IpAddr::V4(*tunnel_address), check)
            });
        }
    }

    /// Records the results of the liveness probes: which peers are silent or otherwise faulty.
    pub fn handle_probe_faults(&mut self, faults: &BTreeMap<u32, PathFault>, now: Duration) {
        for (index, peer) in &mut self.peers {
            peer.probe_fault = faults.get(index).cloned().unwrap_or_default();
            let delay = match peer.is_new(now) {
                true => Duration::ZERO,
                false => ADDRESS_CHANGE_TIMEOUT,
            };
            let due = peer.nat_due.unwrap_or(now + delay);
            peer.nat_due = peer.probe_fault.source.is_some().then_some(due);
            match (peer.probe_fault.silence, peer.silent_since) {
                (Some(_), None) => {
                    peer.silent_since = Some(now);
                    peer.failure_before_silence = peer.plain.failure();
                }
                (None, Some(since)) => {
                    // The peer responds to probes again. If it was silent only briefly, its agent may just
                    // have restarted. In that case, discard the faults that were found during the silence.
                    if now < since + peer.silence_timeout(now) {
                        peer.plain.restore_result(peer.failure_before_silence);
                        if let Some((_, check)) = &mut peer.tunnel {
                            check.restore_result(None);
                        }
                    }
                    peer.silent_since = None;
                    peer.checks().for_each(|check| check.restart(now));
                }
                _ => {}
            }
        }
    }

    /// Returns the test packets that are due now.
    pub fn poll(&mut self, now: Duration) -> Vec<Packet> {
        self.retest_if_suspect(now);
        let mut packets = Vec::new();
        for (&index, peer) in &mut self.peers {
            for path in [PathKind::Plain, PathKind::Tunnel] {
                let Some((to, check)) = peer.path_mut(path) else {
                    continue;
                };
                self.next_run_id += 1;
                if let Some((kind, run_id)) = check.poll(now, self.next_run_id) {
                    let test = TestFrame {
                        kind,
                        path,
                        sender: self.self_index,
                        receiver: index,
                        run_id,
                    };
                    packets.push(peer.packet(to, test));
                }
            }
        }
        packets
    }

    /// Tests all paths as soon as one path seems broken, because a closed port is usually closed to all
    /// nodes.
    fn retest_if_suspect(&mut self, now: Duration) {
        let is_suspect = self.peers.values().any(|peer| peer.plain.is_suspect());
        if is_suspect && !self.has_suspect_path {
            let checks = self.peers.values_mut().flat_map(TestedPeer::checks);
            checks
                .filter(|check| !check.is_suspect())
                .for_each(|check| check.start_if_idle(now));
        }
        self.has_suspect_path = is_suspect;
    }

    /// Handles a received test packet, and returns the responses to send.
    pub fn handle_packet(&mut self, test: &TestFrame, now: Duration) -> Vec<Packet> {
        let Some(peer) = self.peers.get_mut(&test.sender) else {
            return Vec::new();
        };
        let Some((to, check)) = peer.path_mut(test.path) else {
            return Vec::new();
        };
        check.handle_packet(test.kind, test.run_id, now);
        let response = |kind| TestFrame {
            kind,
            path: test.path,
            sender: self.self_index,
            receiver: test.sender,
            run_id: test.run_id,
        };
        let kinds: &[TestKind] = match test.kind {
            TestKind::Request => &[TestKind::Response],
            TestKind::LargeRequest => &[TestKind::LargeAck, TestKind::LargeResponse],
            _ => &[],
        };
        kinds
            .iter()
            .map(|kind| peer.packet(to, response(*kind)))
            .collect()
    }

    /// The next time at which [`Self::poll`] has something to send, or the result of [`Self::faults`] may
    /// change.
    pub fn next_due(&self, now: Duration) -> Option<Duration> {
        let due = self.peers.values().flat_map(|peer| {
            let checks = once(&peer.plain).chain(peer.tunnel.iter().map(|(_, check)| check));
            let silence = peer.silent_since.map(|since| since + peer.silence_timeout(now));
            let reports = [silence, peer.nat_due].map(|due| due.filter(|at| *at > now));
            checks.map(PathCheck::due).chain(reports.into_iter().flatten())
        });
        due.min()
    }

    /// Returns the network faults that are currently known.
    pub fn faults(&self, now: Duration) -> BTreeSet<ConnectivityFault> {
        let mut faults = BTreeSet::new();
        let mut peers = self.peers.values();
        let is_outbound_broken = peers.any(|peer| peer.plain.failure() == Some(PathFailure::Outbound));
        for (&index, peer) in &self.peers {
            peer.faults(self.self_index, index, is_outbound_broken, now, &mut faults);
        }
        faults
    }

    /// Returns the neighbours to which unencrypted packets of all sizes are known to pass.
    pub fn working_neighbours(&self) -> BTreeSet<u32> {
        let works = |peer: &TestedPeer| {
            peer.plain.is_done() && peer.plain.failure().is_none() && peer.silent_since.is_none()
        };
        let working = self.peers.iter().filter(|(_, peer)| works(peer));
        neighbours(self.self_index, &working.map(|(index, _)| *index).collect())
    }

    /// Returns a packet for the test of offloads, or `None` if the node is not tested.
    pub fn offload_packet(&self, receiver: u32, kind: TestKind) -> Option<Packet> {
        let peer = self.peers.get(&receiver)?;
        let test = TestFrame {
            kind,
            path: PathKind::Plain,
            sender: self.self_index,
            receiver,
            run_id: 0,
        };
        Some(peer.packet(peer.address, test))
    }

    /// Whether every unencrypted path has been tested at least once.
    pub fn is_complete(&self) -> bool {
        self.peers.values().all(|peer| peer.plain.is_done())
    }

    /// Returns the index of the tested peer with this address. Returns `None` if there is no such peer or if
    /// it is silent.
    pub fn responsive_peer(&self, address: IpAddr) -> Option<u32> {
        let (index, peer) = self.peers.iter().find(|(_, peer)| peer.address == address)?;
        peer.silent_since.is_none().then_some(*index)
    }
}

impl TestedPeer {
    fn path_mut(&mut self, path: PathKind) -> Option<(IpAddr, &mut PathCheck)> {
        match path {
            PathKind::Plain => Some((self.address, &mut self.plain)),
            PathKind::Tunnel => self.tunnel.as_mut().map(|(to, check)| (*to, check)),
        }
    }

    fn checks(&mut self) -> impl Iterator<Item = &mut PathCheck> {
        once(&mut self.plain).chain(self.tunnel.iter_mut().map(|(_, check)| check))
    }

    fn packet(&self, to: IpAddr, test: TestFrame) -> Packet {
        let size = match (test.kind.is_large(), test.path) {
            (false, _) => 0,
            (true, PathKind::Plain) => self.mtu,
            (true, PathKind::Tunnel) => encrypted_mtu(self.mtu),
        };
        Packet { to, test, size }
    }

    fn is_new(&self, now: Duration) -> bool {
        self.up_since.is_some_and(|since| now < since + NEW_NODE_PERIOD)
    }

    fn silence_timeout(&self, now: Duration) -> Duration {
        if self.is_new(now) {
            NEW_NODE_SILENCE_TIMEOUT
        } else {
            SILENCE_TIMEOUT
        }
    }

    /// Adds the faults between this node and the peer to `faults`.
    ///
    /// `is_outbound_broken` means that this node's packets fail to reach some nodes. In that case, if no test
    /// packets arrive from the peer, the peer probably never got this node's requests. The fault then counts
    /// as outbound instead of inbound.
    fn faults(
        &self,
        self_index: u32,
        index: u32,
        is_outbound_broken: bool,
        now: Duration,
        faults: &mut BTreeSet<ConnectivityFault>,
    ) {
        let fault = |kind, is_inbound: bool| {
            let (from, to) = if is_inbound {
                (index, self_index)
            } else {
                (self_index, index)
            };
            ConnectivityFault::Path { kind, from, to }
        };
        if let Some(address) = self.probe_fault.source {
            if self.probe_fault.is_duplicate {
                faults.insert(ConnectivityFault::DuplicateNode { node: index, address });
            } else if self.nat_due.is_some_and(|due| due <= now) {
                faults.insert(ConnectivityFault::Nat { node: index, address });
            }
        }
        let mut plain = self.plain.failure();
        let mut tunnel = self.tunnel.as_ref().and_then(|(_, check)| check.failure());
        if let (Some(silence), Some(since)) = (self.probe_fault.silence, self.silent_since) {
            if now < since + self.silence_timeout(now) {
                // The peer has been silent only briefly, so its agent may just be restarting. Ignore the
                // tests that have failed during the silence.
                (plain, tunnel) = (self.failure_before_silence, None);
            } else {
                faults.insert(fault(TrafficKind::Probes, silence == Silence::Inbound));
            }
        }
        faults.extend(plain.map(|broken| match broken {
            PathFailure::Inbound => fault(TrafficKind::Overlay, !is_outbound_broken),
            PathFailure::Outbound => fault(TrafficKind::Overlay, false),
            PathFailure::LargeInbound => fault(TrafficKind::Large, true),
            PathFailure::LargeOutbound => fault(TrafficKind::Large, false),
        }));
        faults.extend(tunnel.map(|broken| match broken {
            PathFailure::Inbound | PathFailure::Outbound => fault(TrafficKind::Tunnel, true),
            PathFailure::LargeInbound => fault(TrafficKind::Large, true),
            PathFailure::LargeOutbound => fault(TrafficKind::Large, false),
        }));
    }
}

fn managers(assignments: &Assignments) -> BTreeSet<u32> {
    let ids = assignments.swarm.iter().flat_map(|swarm| &swarm.manager_ids);
    ids.filter_map(|manager| assignments.peers.get(&manager.node_id))
        .map(|peer| peer.index)
        .collect()
}

#[cfg(test)]
mod tests;
