//! Decides when a path is tested, and for how long it may be used. A path here is one kind of traffic to one
//! node. All times share one origin.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_common::backoff::Backoff;
use skep_ebpf_loader::DirectTraffic;
use skep_model::api::net::PathInfo;

use crate::direct_paths::core::segment::Segment;
use crate::direct_paths::core::test_packet::{Round, TestPacket};

/// The time between two rounds. A round that is incomplete when the next one starts has failed.
pub const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// How long a path may be used after the start of a successful round. It survives two failed rounds.
const VALIDITY: Duration = Duration::from_millis(900);
/// The number of consecutive successful rounds that open a path, and of failed rounds that pause its tests.
const DECISIVE_ROUNDS: u32 = 3;
/// The number of consecutive successful rounds after which earlier failures no longer lengthen that pause.
const STABLE_ROUNDS: u32 = 40;
const PAUSE: Backoff = Backoff::new(Duration::from_secs(4), Duration::from_secs(60));
/// How long a path is tested after its last packet.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The max number of paths that are tested at once. It limits the agent's work in a large swarm.
const MAX_TESTED: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Unknown,
    Lost,
    /// `is_on` says whether both nodes have direct paths on.
    Passed {
        is_on: bool,
    },
}

#[derive(Debug)]
struct OpenRound {
    id: u64,
    started_at: Duration,
    /// The numbers of the packets that have not returned.
    missing: Vec<u8>,
}

#[derive(Debug)]
struct Path {
    outcome: Outcome,
    used_until: Duration,
    /// Whether a user waits for the outcome.
    is_requested: bool,
    paused_until: Duration,
    pause: Backoff,
    valid_until: Duration,
    round: Option<OpenRound>,
    passed: u32,
    failed: u32,
    /// Selects the subnet to test. It advances only after a success, so one filtered subnet closes the path.
    turn: usize,
    /// Chooses the addresses and ports. It changes after a pause, because the network may block just those ports.
    seed: Option<u64>,
}

impl Default for Path {
    fn default() -> Self {
        Self {
            outcome: Outcome::Unknown,
            used_until: Duration::ZERO,
            is_requested: false,
            paused_until: Duration::ZERO,
            pause: PAUSE,
            valid_until: Duration::ZERO,
            round: None,
            passed: 0,
            failed: 0,
            turn: 0,
            seed: None,
        }
    }
}

impl Path {
    fn is_due(&self, now: Duration) -> bool {
        self.is_requested || (now < self.used_until && now >= self.paused_until)
    }

    fn fail(&mut self, now: Duration, random: u32) {
        self.passed = 0;
        self.failed += 1;
        if self.failed == DECISIVE_ROUNDS {
            self.failed = 0;
            self.seed = None;
            self.paused_until = now + self.pause.next(random);
            self.decide(Outcome::Lost);
        }
    }

    fn decide(&mut self, outcome: Outcome) {
        self.outcome = outcome;
        self.is_requested = false;
    }

    /// Whether packets go direct now, and why.
    fn describe(&self, now: Duration) -> (bool, &'static str) {
        match self.outcome {
            Outcome::Unknown => (false, "not tested yet"),
            Outcome::Lost => (
                false,
                "test packets are dropped by the network, or by the other node",
            ),
            Outcome::Passed { is_on: false } => (false, "test packets passed while direct paths were off"),
            Outcome::Passed { is_on: true } if now < self.valid_until => (true, "test packets pass"),
            Outcome::Passed { is_on: true } => (false, "idle; the last test packets passed"),
        }
    }
}

/// The paths from this node that have had traffic, or that a user has asked about.
#[derive(Debug)]
pub struct Paths {
    self_index: u32,
    vxlan_port: u16,
    paths: BTreeMap<(u32, DirectTraffic), Path>,
}

impl Paths {
    pub fn new(self_index: u32, vxlan_port: u16) -> Self {
        Self {
            self_index,
            vxlan_port,
            paths: BTreeMap::new(),
        }
    }

    pub fn record_traffic(&mut self, node: u32, traffic: DirectTraffic, now: Duration) {
        self.paths.entry((node, traffic)).or_default().used_until = now + IDLE_TIMEOUT;
    }

    /// Tests the paths to all nodes once, even those without traffic.
    pub fn request_all(&mut self, segment: &Segment) {
        // Without an IPv6 network, the programs that recognize the echoes may not be loaded.
        let has_ipv6 = segment.subnets.iter().any(|subnet| subnet.addr().is_ipv6());
        for (node, peer) in &segment.peers {
            let kinds = DirectTraffic::ALL.into_iter();
            for traffic in kinds.filter(|traffic| has_ipv6 || *traffic != DirectTraffic::Ipv6) {
                self.paths.entry((*node, traffic)).or_default().is_requested = peer.is_ok();
            }
        }
    }

    pub fn has_requests(&self) -> bool {
        self.paths.values().any(|path| path.is_requested)
    }

    pub fn cancel_requests(&mut self) {
        self.paths.values_mut().for_each(|path| path.is_requested = false);
    }

    /// Ends the open rounds, and returns the packets of the next ones. Call it every [`ROUND_INTERVAL`].
    pub fn poll(
        &mut self,
        segment: &Segment,
        now: Duration,
        mut random: impl FnMut() -> u64,
    ) -> Vec<TestPacket> {
        self.paths.retain(|(node, _), _| segment.peers.contains_key(node));
        let mut packets = Vec::new();
        let mut tested = 0;
        for (&(node, traffic), path) in &mut self.paths {
            if path.round.take().is_some() {
                path.fail(now, random() as u32);
            }
            if !path.is_due(now) || tested == MAX_TESTED {
                // Only rounds without a gap count as consecutive.
                path.passed = 0;
                continue;
            }
            let Some(peer) = segment.peer(node) else {
                path.decide(Outcome::Unknown);
                continue;
            };
            tested += 1;
            let round = Round {
                sender: self.self_index,
                receiver: node,
                traffic,
                id: random(),
            };
            let seed = *path.seed.get_or_insert(round.id);
            let new = round.packets(&peer, &segment.subnets, path.turn, seed, self.vxlan_port);
            path.round = Some(OpenRound {
                id: round.id,
                started_at: now,
                missing: new.iter().map(|packet| packet.number).collect(),
            });
            packets.extend(new);
        }
        packets
    }

    /// Records an echo. `is_on` says whether both nodes have direct paths on. Returns the new end of the
    /// path's permission, if the echo extends it.
    pub fn record_echo(&mut self, echo: &TestPacket, is_on: bool, now: Duration) -> Option<Duration> {
        let path = self.paths.get_mut(&(echo.round.receiver, echo.round.traffic))?;
        let round = path.round.as_mut().filter(|round| round.id == echo.round.id)?;
        round.missing.retain(|number| *number != echo.number);
        let started_at = path.round.take_if(|round| round.missing.is_empty())?.started_at;
        path.turn = path.turn.wrapping_add(1);
        path.passed = path.passed.saturating_add(1);
        if path.passed < DECISIVE_ROUNDS && now >= path.valid_until {
            return None;
        }
        if path.passed >= STABLE_ROUNDS {
            path.pause.reset();
        }
        path.failed = 0;
        path.paused_until = Duration::ZERO;
        path.valid_until = started_at + VALIDITY;
        path.decide(Outcome::Passed { is_on });
        is_on.then_some(path.valid_until)
    }

    /// Lists the paths. The kinds of traffic to one node share an entry if their state is the same.
    pub fn list(&self, segment: &Segment, now: Duration, name: impl Fn(u32) -> String) -> Vec<PathInfo> {
        let mut groups: BTreeMap<(u32, bool, &str), Vec<&str>> = BTreeMap::new();
        for (&(node, traffic), path) in &self.paths {
            let (is_direct, reason) = match segment.peers.get(&node) {
                Some(Ok(_)) => path.describe(now),
                Some(Err(obstacle)) => (false, obstacle.text()),
                None => continue,
            };
            groups
                .entry((node, is_direct, reason))
                .or_default()
                .push(match traffic {
                    DirectTraffic::Ipv4 => "IPv4",
                    DirectTraffic::Ipv6 => "IPv6",
                    DirectTraffic::Mesh => "routing mesh",
                });
        }
        let from = name(self.self_index);
        groups
            .into_iter()
            .map(|((node, direct, reason), traffic)| PathInfo {
                from: from.clone(),
                to: name(node),
                traffic: traffic.join(", "),
                direct,
                reason: reason.to_string(),
            })
            .collect()
    }
}

#[cfg(test)]
mod tests;
