//! Tracks this node's connectivity tests to other nodes, and decides which network faults are reported and when. Each peer has a plain path and possibly an encrypted one. `reach/check.rs` tests a single path, and `reach/words.rs` has the messages. `swarm/src/core/reach.rs` decides which nodes test each other.

pub mod check;
pub mod dials;
pub mod frame;
pub mod words;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use skep_failover::{PathFault, Silence};
use skep_model::{Items, PeerItem};
use skep_orchestrator::network::reach::{neighbours, partners};

use self::check::{Broken, Check};
use self::frame::{Test, Way, Word};
use self::words::{Fault, Kind};
use crate::core::paths;
use crate::core::tunnel::encrypted_mtu;

/// How long a newly joined node may stay silent before a fault is reported. This time is added to the 5 s that the probes need.
const SILENCE_OF_NEW: Duration = Duration::from_secs(2);
/// How long to wait before reporting a fault when an established node is silent. Its agent may be restarting, or its host may be dead.
/// The managers need 15 s to notice a dead host.
const SILENCE: Duration = Duration::from_secs(15);
/// The first test of an encrypted path waits this long, so that the two nodes can learn each other's keys.
const KEYS: Duration = Duration::from_secs(5);
/// A node counts as new for this long after its network first comes up.
const NEW: Duration = Duration::from_secs(60);
/// The intervals between tests of a working path. Paths to this node's two neighbours use `OFTEN`, so that a newly closed port is
/// noticed within a minute. All other paths use `SELDOM`. When one path seems broken, all paths are tested at once.
const OFTEN: Duration = Duration::from_secs(15);
const SELDOM: Duration = Duration::from_secs(600);

/// The state of this node's connectivity tests. All times share one arbitrary origin.
#[derive(Debug)]
pub struct Reach {
    own: u32,
    partners: BTreeMap<u32, Partner>,
    /// The nodes that were already seen with a running network. They do not count as new when they come back.
    known: Option<BTreeSet<u32>>,
    numbers: u64,
    /// Whether any path seems broken. When this becomes `true`, all paths are tested once.
    is_alarmed: bool,
}

#[derive(Debug)]
struct Partner {
    address: IpAddr,
    /// The size of the largest packet that a container may send between this node and the peer.
    mtu: u32,
    /// When the peer first came up; `None` if this node did not see it come up.
    since: Option<Duration>,
    trouble: PathFault,
    /// When the peer fell silent. If the unencrypted path was already broken at that time, `before` holds that failure.
    silent_since: Option<Duration>,
    before: Option<Broken>,
    /// The test of the unencrypted path to the peer. `None` if either node runs a version without these tests.
    plain: Option<Check>,
    /// The peer's address in the WireGuard tunnel, and the test of that encrypted path. `None` if no network is encrypted.
    tunnel: Option<(IpAddr, Check)>,
}

/// A test packet that the caller must send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Packet {
    pub to: IpAddr,
    pub test: Test,
    /// The size of the inner packet in bytes. 0 means that the packet is not padded.
    pub size: u32,
}

/// Each node's addresses inside the tunnel of encrypted networks, by node index. Packets are sent to the last address.
pub type Ways = BTreeMap<u32, Vec<Ipv4Addr>>;

impl Reach {
    /// Set `is_new` if this node has just joined the swarm. `first_run_id` seeds the ids of test runs, and should differ at each agent start.
    pub fn new(own: u32, is_new: bool, numbers: u64) -> Self {
        Self {
            own,
            partners: BTreeMap::new(),
            known: is_new.then(BTreeSet::new),
            numbers,
            is_alarmed: false,
        }
    }

    /// Chooses which of the swarm's nodes to test. `mtu` is the size of the largest packet that a container on this node may send.
    pub fn set(&mut self, items: &Items, ways: &Ways, mtu: u32, now: Duration) {
        // An MTU of 0 means that the peer's network is not running yet.
        let is_up = |peer: &&PeerItem| peer.index != self.own && peer.ready && peer.mtu != 0;
        let up: BTreeMap<u32, &PeerItem> = items
            .peers
            .values()
            .filter(is_up)
            .map(|peer| (peer.index, peer))
            .collect();
        let nodes: BTreeSet<u32> = up.keys().copied().chain([self.own]).collect();
        let chosen = partners(self.own, &nodes, &managers(items));
        let near = neighbours(self.own, &nodes);
        self.partners.retain(|index, _| chosen.contains(index));
        let with_network = items.peers.values().filter(|peer| peer.mtu != 0);
        let with_network: BTreeSet<u32> = with_network.map(|peer| peer.index).collect();
        let known = self.known.replace(with_network.clone()).unwrap_or(with_network);
        for peer in chosen.iter().filter_map(|index| up.get(index)) {
            let Some(address) = paths::address(items, peer) else {
                continue;
            };
            let partner = self.partners.entry(peer.index).or_insert_with(|| Partner {
                address,
                mtu,
                since: (!known.contains(&peer.index)).then_some(now),
                trouble: PathFault::default(),
                silent_since: None,
                before: None,
                plain: None,
                tunnel: None,
            });
            (partner.address, partner.mtu) = (address, mtu.min(peer.mtu));
            let rest = if near.contains(&peer.index) { OFTEN } else { SELDOM };
            let is_old = partner.since.is_none();
            let plain = partner.plain.get_or_insert_with(|| Check::new(now, rest, is_old));
            plain.rests(rest, now);
            let way = ways.get(&peer.index).and_then(|ways| ways.last());
            partner.tunnel = way.map(|way| {
                let check = partner.tunnel.take().map(|(_, check)| check);
                let mut check = check.unwrap_or_else(|| Check::new(now + KEYS, rest, is_old));
                check.rests(rest, now);
                (IpAddr::V4(*way), check)
            });
        }
    }

    /// Records the results of the liveness probes: which peers are silent or otherwise faulty.
    pub fn hear_probes(&mut self, troubles: &BTreeMap<u32, PathFault>, now: Duration) {
        for (index, partner) in &mut self.partners {
            partner.trouble = troubles.get(index).cloned().unwrap_or_default();
            match (partner.trouble.silence, partner.silent_since) {
                (Some(_), None) => {
                    partner.silent_since = Some(now);
                    partner.before = partner.plain.as_ref().and_then(Check::broken);
                }
                (None, Some(since)) => {
                    // After a short silence, the faults found during it are discarded. The peer's agent may just have restarted.
                    if now < since + partner.patience(now) {
                        let before = partner.before;
                        partner.plain.iter_mut().for_each(|check| check.forget(before));
                        partner
                            .tunnel
                            .iter_mut()
                            .for_each(|(_, check)| check.forget(None));
                    }
                    partner.silent_since = None;
                    partner.checks().for_each(|check| check.begin(now));
                }
                _ => {}
            }
        }
    }

    /// Returns the test packets that are due now.
    pub fn poll(&mut self, now: Duration) -> Vec<Packet> {
        self.alarm(now);
        let mut packets = Vec::new();
        for (&index, partner) in &mut self.partners {
            for way in [Way::Plain, Way::Tunnel] {
                let Some((to, check)) = partner.way(way) else {
                    continue;
                };
                self.numbers += 1;
                if let Some((word, number)) = check.poll(now, self.numbers) {
                    let test = Test {
                        word,
                        way,
                        sender: self.own,
                        receiver: index,
                        number,
                    };
                    packets.push(partner.packet(to, test));
                }
            }
        }
        packets
    }

    /// Tests all paths as soon as one path seems broken, because a closed port is usually closed to all nodes.
    fn alarm(&mut self, now: Duration) {
        let mut checks = self
            .partners
            .values()
            .filter_map(|partner| partner.plain.as_ref());
        let is_alarmed = checks.any(Check::is_suspect);
        if is_alarmed && !self.is_alarmed {
            let checks = self.partners.values_mut().flat_map(Partner::checks);
            checks
                .filter(|check| !check.is_suspect())
                .for_each(|check| check.hasten(now));
        }
        self.is_alarmed = is_alarmed;
    }

    /// Handles a received test packet, and returns the responses to send.
    pub fn hear(&mut self, test: &Test, now: Duration) -> Vec<Packet> {
        let Some(partner) = self.partners.get_mut(&test.sender) else {
            return Vec::new();
        };
        let Some((to, check)) = partner.way(test.way) else {
            return Vec::new();
        };
        check.hear(test.word, test.number, now);
        let answer = |word| Test {
            word,
            way: test.way,
            sender: self.own,
            receiver: test.sender,
            number: test.number,
        };
        let words: &[Word] = match test.word {
            Word::Ask => &[Word::Answer],
            Word::AskLarge => &[Word::LargeCame, Word::AnswerLarge],
            Word::Answer | Word::LargeCame | Word::AnswerLarge => &[],
        };
        words
            .iter()
            .map(|word| partner.packet(to, answer(*word)))
            .collect()
    }

    /// The next time at which [`Self::poll`] has something to send, or the result of [`Self::faults`] may change.
    pub fn next_due(&self, now: Duration) -> Option<Duration> {
        let due = self.partners.values().flat_map(|partner| {
            let checks = partner
                .plain
                .iter()
                .chain(partner.tunnel.iter().map(|(_, check)| check));
            let silence = partner.silent_since.map(|since| since + partner.patience(now));
            checks.map(Check::due).chain(silence.filter(|at| *at > now))
        });
        due.min()
    }

    /// Returns the network faults that are currently known.
    pub fn faults(&self, now: Duration) -> BTreeSet<Fault> {
        let mut faults = BTreeSet::new();
        let mut plain = self
            .partners
            .values()
            .filter_map(|partner| partner.plain.as_ref());
        let is_mute = plain.any(|check| check.broken() == Some(Broken::NotThere));
        for (&index, partner) in &self.partners {
            partner.faults(self.own, index, is_mute, now, &mut faults);
        }
        faults
    }

    /// Whether every unencrypted path has been tested at least once.
    pub fn is_complete(&self) -> bool {
        let mut plain = self
            .partners
            .values()
            .filter_map(|partner| partner.plain.as_ref());
        plain.all(Check::is_done)
    }

    /// Returns the index of the tested peer with this address. Returns `None` if there is no such peer or if it is silent.
    pub fn answering(&self, address: IpAddr) -> Option<u32> {
        let mut partners = self.partners.iter();
        let found = partners.find(|(_, partner)| partner.address == address);
        found
            .filter(|(_, partner)| partner.silent_since.is_none())
            .map(|(index, _)| *index)
    }
}

impl Partner {
    fn way(&mut self, way: Way) -> Option<(IpAddr, &mut Check)> {
        match way {
            Way::Plain => self.plain.as_mut().map(|check| (self.address, check)),
            Way::Tunnel => self.tunnel.as_mut().map(|(to, check)| (*to, check)),
        }
    }

    fn checks(&mut self) -> impl Iterator<Item = &mut Check> {
        self.plain
            .iter_mut()
            .chain(self.tunnel.iter_mut().map(|(_, check)| check))
    }

    fn packet(&self, to: IpAddr, test: Test) -> Packet {
        let size = match (test.word.is_large(), test.way) {
            (false, _) => 0,
            (true, Way::Plain) => self.mtu,
            (true, Way::Tunnel) => encrypted_mtu(self.mtu),
        };
        Packet { to, test, size }
    }

    fn patience(&self, now: Duration) -> Duration {
        let is_new = self.since.is_some_and(|since| now < since + NEW);
        if is_new { SILENCE_OF_NEW } else { SILENCE }
    }

    /// Adds the faults between this node and the peer to `faults`. `is_outbound_broken` means that this node's packets fail to reach some nodes. In that case, a peer that sends no tests has probably received nothing from this node either.
    fn faults(&self, own: u32, index: u32, is_mute: bool, now: Duration, faults: &mut BTreeSet<Fault>) {
        let fault = |kind, is_here| match is_here {
            true => Fault::Way {
                kind,
                from: index,
                to: own,
            },
            false => Fault::Way {
                kind,
                from: own,
                to: index,
            },
        };
        if let Some(address) = self.trouble.source {
            faults.insert(match self.trouble.is_duplicate {
                true => Fault::Copy { node: index, address },
                false => Fault::Nat { node: index, address },
            });
        }
        let mut plain = self.plain.as_ref().and_then(Check::broken);
        let mut tunnel = self.tunnel.as_ref().and_then(|(_, check)| check.broken());
        if let (Some(silence), Some(since)) = (self.trouble.silence, self.silent_since) {
            if now < since + self.patience(now) {
                // The silence is still short, so failed tests are ignored. The peer's agent may just be restarting.
                (plain, tunnel) = (self.before, None);
            } else {
                faults.insert(fault(Kind::Probes, silence == Silence::Inbound));
            }
        }
        faults.extend(plain.map(|broken| match broken {
            Broken::NotHere => fault(Kind::Overlay, !is_mute),
            Broken::NotThere => fault(Kind::Overlay, false),
            Broken::LargeNotHere => fault(Kind::Large, true),
            Broken::LargeNotThere => fault(Kind::Large, false),
        }));
        faults.extend(tunnel.map(|broken| match broken {
            Broken::NotHere | Broken::NotThere => fault(Kind::Tunnel, true),
            Broken::LargeNotHere => fault(Kind::Large, true),
            Broken::LargeNotThere => fault(Kind::Large, false),
        }));
    }
}

fn managers(items: &Items) -> BTreeSet<u32> {
    let ids = items.swarm.iter().flat_map(|swarm| &swarm.manager_ids);
    ids.filter_map(|manager| items.peers.get(&manager.node_id))
        .map(|peer| peer.index)
        .collect()
}

#[cfg(test)]
mod tests;
