//! Saves most probes while all nodes respond, without delaying the detection of a dead node.
//!
//! A node always probes its *close* peers in every round: its two neighbours on the ring, and its partners in
//! leases. Two other observers *relax* if both offer it, and then probe each other only in every fifth round.
//!
//! A peer is *late* when only [`CHECK_TIME`] of its timeout is left. A node that has a late close peer raises an
//! *alarm* at all its observers. Each of them then *checks* its relaxed peers: it queries them quickly, and
//! suspects those that do not respond within [`CHECK_TIME`]. So all observers suspect a dead node together.

use std::collections::BTreeSet;
use std::time::Duration;

use super::peer::PeerState;
use super::timeout::AdaptiveTimeout;
use super::{FailureDetector, INTERVAL, UNREST};
use crate::core::message::Envelope;

/// A relaxed peer is probed in the first round after this pause.
const RELAXED_PAUSE: Duration = Duration::from_millis(450);
/// A relaxed peer is checked when it was not seen for this long. A broken link is noticed in this way.
const RELAXED_TIMEOUT: Duration = Duration::from_millis(650);
const CHECK_TIME: Duration = Duration::from_millis(200);
/// The time between the queries of a check. A check thus survives more losses than the regular probes do.
const CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// Peers with a longer round-trip time never relax, because few queries would fit into a check.
const MAX_RTT: Duration = Duration::from_millis(50);

impl PeerState {
    /// Whether the peer may relax at some time.
    fn is_far(&self) -> bool {
        self.monitored && !self.is_close
    }

    fn late_at(&self) -> Duration {
        self.last_seen + self.timeout.limit() - CHECK_TIME
    }

    fn is_late(&self, now: Duration) -> bool {
        !self.is_relaxed && !self.suspected && now >= self.late_at()
    }

    /// Ends the relaxed probes. The peer has at least [`CHECK_TIME`] to respond.
    pub(super) fn tighten(&mut self, now: Duration) {
        if std::mem::take(&mut self.is_relaxed) {
            let earliest = (now + CHECK_TIME).saturating_sub(self.timeout.limit());
            self.restart_clock(self.last_seen.max(earliest));
        }
    }
}

impl FailureDetector {
    /// Sets the peers that are always probed in every round.
    pub fn set_close(&mut self, close: &BTreeSet<u32>, now: Duration) {
        for (index, peer) in &mut self.peers {
            peer.is_close = close.contains(index);
            if !peer.is_far() && std::mem::take(&mut peer.is_relaxed) {
                peer.restart_clock(now);
            }
        }
    }

    pub(super) fn offers_calm(&self, index: u32, now: Duration) -> bool {
        let is_near = |peer: &PeerState| peer.is_far() && peer.rtt.is_some_and(|rtt| rtt <= MAX_RTT);
        now >= self.calm_at && self.peers.get(&index).is_some_and(is_near)
    }

    /// Handles the flags of a fresh datagram. `is_seen` is whether the datagram has proved that its sender lives.
    pub(super) fn follow_flags(&mut self, envelope: &Envelope, is_seen: bool, now: Duration) {
        if envelope.is_alarm {
            self.hear_alarm(envelope.sender, now);
        }
        let may_relax = envelope.is_calm && self.offers_calm(envelope.sender, now);
        match self.peers.get_mut(&envelope.sender) {
            Some(peer) if !may_relax => peer.tighten(now),
            Some(peer) if is_seen => {
                peer.is_relaxed = true;
                peer.has_baseline = false;
                // The close peers adapt to jitter, and raise their alarm later.
                peer.timeout = AdaptiveTimeout::new(INTERVAL);
            }
            _ => {}
        }
    }

    /// Only the nodes that this node probes can know about its other peers.
    pub(super) fn hear_alarm(&mut self, sender: u32, now: Duration) {
        if self.monitored.contains(&sender) {
            self.calm_at = now + UNREST;
        }
    }

    /// Raises the alarm, and starts the checks that are due.
    pub(super) fn update_calm(&mut self, now: Duration) {
        let monitored = || self.monitored.iter().filter_map(|index| self.peers.get(index));
        let is_alarmed =
            monitored().any(PeerState::is_far) && monitored().any(|peer| peer.is_close && peer.is_late(now));
        if is_alarmed || monitored().any(|peer| peer.suspected) {
            self.calm_at = now + UNREST;
        }
        self.has_new_alarm |= is_alarmed && !self.is_alarmed;
        self.is_alarmed = is_alarmed;
        for index in &self.monitored {
            if let Some(peer) = self.peers.get_mut(index)
                && (now < self.calm_at || now >= peer.last_seen + RELAXED_TIMEOUT)
            {
                peer.tighten(now);
            }
        }
    }

    /// Returns the peers that must get an urgent datagram now, each with whether it is a query.
    pub fn take_urgent(&mut self, now: Duration) -> Vec<(u32, bool)> {
        let has_new_alarm = std::mem::take(&mut self.has_new_alarm);
        let mut urgent = Vec::new();
        for index in &self.monitored {
            let Some(peer) = self.peers.get_mut(index) else {
                continue;
            };
            let is_checked = peer.is_far() && peer.is_late(now) && now >= peer.next_check;
            if is_checked {
                peer.next_check = now + CHECK_INTERVAL;
            }
            if is_checked || has_new_alarm {
                urgent.push((*index, is_checked));
            }
        }
        urgent
    }

    /// When the next alarm or query of a check is due.
    pub(super) fn next_urgent(&self) -> Option<Duration> {
        let monitored = || self.monitored.iter().filter_map(|index| self.peers.get(index));
        let may_alarm = !self.is_alarmed && monitored().any(PeerState::is_far);
        let waiting = monitored().filter(|peer| !peer.is_relaxed && !peer.suspected);
        let due = waiting.filter_map(|peer| match peer.is_close {
            true => may_alarm.then(|| peer.late_at()),
            false => Some(peer.late_at().max(peer.next_check)),
        });
        due.min()
    }

    /// The peers to probe in this round.
    pub fn due(&self, now: Duration) -> impl Iterator<Item = u32> {
        let is_due = move |peer: &PeerState| !peer.is_relaxed || now >= peer.sent + RELAXED_PAUSE;
        let monitored = self.monitored.iter().copied();
        monitored.filter(move |index| self.peers.get(index).is_some_and(is_due))
    }
}
