//! Keeps track of this node's tests of the network to other nodes. Decides how long a node may be silent before the network is blamed,
//! and which faults are reported. A *way* is the path to one other node, plain or encrypted. `reach/check.rs` decides how often a way
//! is tested, `reach/words.rs` has the texts, and `swarm/src/core/reach.rs` decides which nodes test each other.

pub mod check;
pub mod dials;
pub mod frame;
pub mod words;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use skep_probe::{Silence, Trouble};
use skep_swarm::core::reach::{neighbours, partners};
use skep_swarm::model::{Items, PeerItem, ip_of};

use self::check::{Broken, Check};
use self::frame::{Test, Way, Word};
use self::words::{Fault, Kind};
use crate::network::core::tunnel::encrypted_mtu;

/// A node answers tests only if its version supports this level.
const LEVEL: u32 = 2;
/// The probes take 5 s to miss a node. A new node may stay silent this much longer before a fault is reported.
const SILENCE_OF_NEW: Duration = Duration::from_secs(2);
/// The same delay for a node that is not new. Its agent may be restarting, and the managers notice a dead host after 15 s.
const SILENCE: Duration = Duration::from_secs(15);
/// How long two nodes may take to get each other's keys for encrypted networks.
const KEYS: Duration = Duration::from_secs(5);
/// How long a node counts as new.
const NEW: Duration = Duration::from_secs(60);
/// How often a working way is tested. The ways to this node's two neighbours use `OFTEN`, so that a newly closed port is noticed
/// within a minute. All other ways use `SELDOM`. When one way seems broken, all ways are tested at once.
const OFTEN: Duration = Duration::from_secs(15);
const SELDOM: Duration = Duration::from_secs(600);

/// The state of the ways to this node's *partners*, the nodes that it tests. All times count from one arbitrary moment.
#[derive(Debug)]
pub struct Reach {
    own: u32,
    partners: BTreeMap<u32, Partner>,
    /// Nodes whose network was up before, so they are not new when they return. Starts empty on a new node, and `None` otherwise.
    known: Option<BTreeSet<u32>>,
    numbers: u64,
    /// Whether any way seems broken. When this becomes `true`, all ways are tested once.
    is_alarmed: bool,
}

#[derive(Debug)]
struct Partner {
    address: Ipv4Addr,
    /// Largest packet that a container may send between this node and the partner.
    mtu: u32,
    /// When the partner first came up; `None` if this node does not know.
    since: Option<Duration>,
    trouble: Trouble,
    /// When the partner fell silent. `before` is the fault that the plain way had at that moment.
    silent_since: Option<Duration>,
    before: Option<Broken>,
    /// The check of the unencrypted way. `None` if the partner's version does not answer tests.
    plain: Option<Check>,
    /// The partner's address inside the tunnel, and the check of that way. `None` without encrypted networks.
    tunnel: Option<(Ipv4Addr, Check)>,
}

/// A packet to send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Packet {
    pub to: Ipv4Addr,
    pub test: Test,
    /// Size of the inner packet in bytes; 0: as small as possible.
    pub size: u32,
}

/// Each node's addresses inside the tunnel of encrypted networks, by node index. Packets are sent to the last address.
pub type Ways = BTreeMap<u32, Vec<Ipv4Addr>>;

impl Reach {
    /// `is_new` says that this node has just joined. Tests are numbered from `numbers` on, which should differ at each start.
    pub fn new(own: u32, is_new: bool, numbers: u64) -> Self {
        Self {
            own,
            partners: BTreeMap::new(),
            known: is_new.then(BTreeSet::new),
            numbers,
            is_alarmed: false,
        }
    }

    /// Updates the partners from the swarm's nodes. `mtu` is the size of the largest packet that a container on this node may send.
    pub fn set(&mut self, items: &Items, ways: &Ways, mtu: u32, now: Duration) {
        // A node reports its MTU only once its network runs.
        let is_up = |peer: &&PeerItem| peer.index != self.own && peer.ready && peer.mtu != 0;
        let up: BTreeMap<u32, &PeerItem> = items
            .peers
            .values()
            .filter(is_up)
            .map(|peer| (peer.index, peer))
            .collect();
        let own = items.peers.values().find(|peer| peer.index == self.own);
        let knows_tests = |peer: &PeerItem| peer.newest_level >= LEVEL;
        let may_test = own.is_some_and(knows_tests);
        let nodes: BTreeSet<u32> = up.keys().copied().chain([self.own]).collect();
        let chosen = partners(self.own, &nodes, &managers(items));
        let near = neighbours(self.own, &nodes);
        self.partners.retain(|index, _| chosen.contains(index));
        let with_network = items.peers.values().filter(|peer| peer.mtu != 0);
        let with_network: BTreeSet<u32> = with_network.map(|peer| peer.index).collect();
        let known = self.known.replace(with_network.clone()).unwrap_or(with_network);
        for peer in chosen.iter().filter_map(|index| up.get(index)) {
            let Some(IpAddr::V4(address)) = ip_of(&peer.underlay) else {
                continue;
            };
            let partner = self.partners.entry(peer.index).or_insert_with(|| Partner {
                address,
                mtu,
                since: (!known.contains(&peer.index)).then_some(now),
                trouble: Trouble::default(),
                silent_since: None,
                before: None,
                plain: None,
                tunnel: None,
            });
            (partner.address, partner.mtu) = (address, mtu.min(peer.mtu));
            if !may_test || !knows_tests(peer) {
                (partner.plain, partner.tunnel) = (None, None);
                continue;
            }
            let rest = if near.contains(&peer.index) { OFTEN } else { SELDOM };
            let is_old = partner.since.is_none();
            let plain = partner.plain.get_or_insert_with(|| Check::new(now, rest, is_old));
            plain.rests(rest, now);
            let way = ways.get(&peer.index).and_then(|ways| ways.last());
            partner.tunnel = way.map(|way| {
                let check = partner.tunnel.take().map(|(_, check)| check);
                let mut check = check.unwrap_or_else(|| Check::new(now + KEYS, rest, is_old));
                check.rests(rest, now);
                (*way, check)
            });
        }
    }

    /// Records what the probes found.
    pub fn hear_probes(&mut self, troubles: &BTreeMap<u32, Trouble>, now: Duration) {
        for (index, partner) in &mut self.partners {
            partner.trouble = troubles.get(index).cloned().unwrap_or_default();
            match (partner.trouble.silence, partner.silent_since) {
                (Some(_), None) => {
                    partner.silent_since = Some(now);
                    partner.before = partner.plain.as_ref().and_then(Check::broken);
                }
                (None, Some(since)) => {
                    // Faults found during a short silence are discarded: the partner's agent may only have been away.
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

    /// Returns the packets to send now.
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

    /// Tests all ways when the first one seems broken, because a closed port is usually closed to all nodes.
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

    /// Records a test packet for this node, and returns the answers to send.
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

    /// The faults that are known now.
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

    /// Whether the test of every plain way has a result.
    pub fn is_complete(&self) -> bool {
        let mut plain = self
            .partners
            .values()
            .filter_map(|partner| partner.plain.as_ref());
        plain.all(Check::is_done)
    }

    /// The index of the partner with this address, unless that partner is silent.
    pub fn answering(&self, address: IpAddr) -> Option<u32> {
        let mut partners = self.partners.iter();
        let found = partners.find(|(_, partner)| IpAddr::V4(partner.address) == address);
        found
            .filter(|(_, partner)| partner.silent_since.is_none())
            .map(|(index, _)| *index)
    }
}

impl Partner {
    fn way(&mut self, way: Way) -> Option<(Ipv4Addr, &mut Check)> {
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

    fn packet(&self, to: Ipv4Addr, test: Test) -> Packet {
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

    /// `is_mute` says that some nodes do not hear this node. In that case, a partner that sends nothing probably does not hear this
    /// node either, and so has not begun its own test yet.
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
            faults.insert(match self.trouble.is_double {
                true => Fault::Copy { node: index, address },
                false => Fault::Nat { node: index, address },
            });
        }
        let mut plain = self.plain.as_ref().and_then(Check::broken);
        let mut tunnel = self.tunnel.as_ref().and_then(|(_, check)| check.broken());
        if let (Some(silence), Some(since)) = (self.trouble.silence, self.silent_since) {
            if now < since + self.patience(now) {
                // The partner's agent may only be restarting, and answers no test meanwhile.
                (plain, tunnel) = (self.before, None);
            } else {
                faults.insert(fault(Kind::Probes, silence == Silence::Unheard));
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
