//! The vote on which peers are dead. It covers only the peers that are *in doubt*, so a healthy swarm costs
//! nothing, whatever its size.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{FailureDetector, MAX_CONTACT_GAP};

/// How long an observer's list of suspects stays valid, if this node does not probe that observer. While a
/// peer is in doubt, this node asks its observers for their lists every second.
const REPORT_TTL: Duration = Duration::from_millis(2500);
/// For this long after a peer is first accused, an observer without a valid list counts as contradicting.
/// Observers without suspects send no lists by themselves, so one accuser would otherwise be a majority.
const REPORT_WAIT: Duration = Duration::from_secs(2);
/// A peer is in doubt when it has left a query unanswered for this long.
const DOUBT_AFTER: Duration = Duration::from_secs(1);
/// How often the vote is repeated at once, while it changes marks. The next poll may be a round away.
const MAX_VOTES: usize = 16;

impl FailureDetector {
    /// Updates the marks.
    pub(super) fn vote(&mut self, now: Duration) {
        self.update_accused(now);
        for _ in 0..MAX_VOTES {
            let doubted = self.doubted(now).into_iter();
            let verdicts: Vec<(u32, bool)> = doubted
                .filter_map(|index| Some((index, self.verdict(index, now)?)))
                .collect();
            // A peer is also a voter, so marking it as dead or alive can change the vote on other peers.
            self.dirty = false;
            for (index, alive) in verdicts {
                self.set_alive(index, alive);
            }
            if !self.dirty {
                return;
            }
        }
    }

    fn update_accused(&mut self, now: Duration) {
        let mut accused = self.suspected();
        for accuser in &self.accusers {
            let observes = |index: &u32| {
                self.peers
                    .get(index)
                    .is_some_and(|peer| peer.observers.contains(accuser))
            };
            let suspects = self.report_of(*accuser, now).into_iter().flatten();
            accused.extend(suspects.copied().filter(observes));
        }
        self.accused.retain(|index, _| accused.contains(index));
        for index in accused {
            self.accused.entry(index).or_insert(now);
        }
    }

    /// The peers that are accused, marked as dead, or do not reply.
    pub(super) fn doubted(&self, now: Duration) -> BTreeSet<u32> {
        let unanswered = self.unanswered.iter();
        let overdue = unanswered.filter(|(_, since)| now >= **since + DOUBT_AFTER);
        let overdue = overdue.map(|(index, _)| index);
        self.accused
            .keys()
            .chain(&self.dead)
            .chain(overdue)
            .copied()
            .collect()
    }

    /// Whether a peer is alive. `None` means that there are no votes, so its mark stays unchanged.
    fn verdict(&self, index: u32, now: Duration) -> Option<bool> {
        let peer = self.peers.get(&index)?;
        if peer.monitored && !peer.suspected {
            return Some(true);
        }
        let is_dead = self.dead.contains(&index);
        // No third node is alive to vote, so this node's suspicion is enough.
        if peer.monitored && self.dead.len() + usize::from(!is_dead) == self.peers.len() {
            return Some(false);
        }
        let accused_since = self.accused.get(&index).filter(|_| !is_dead);
        let awaits_reports = accused_since.is_some_and(|since| self.waited(*since, now) < REPORT_WAIT);
        let mut voters = 0;
        let mut agreeing = 0;
        for observer in &peer.observers {
            if let Some(report) = self.report_of(*observer, now) {
                voters += 1;
                agreeing += usize::from(report.contains(&index));
            } else if awaits_reports && !self.monitored.contains(observer) && !self.is_suspected(*observer) {
                voters += 1;
            }
        }
        if voters > 0 {
            return Some(2 * agreeing <= voters);
        }
        // The peer may have died together with all its observers. But if no other node responds either, this
        // node is probably isolated itself, so it gives no verdict.
        let is_connected = now.saturating_sub(self.last_contact) <= MAX_CONTACT_GAP;
        let observers = peer
            .observers
            .iter()
            .filter(|observer| **observer != self.self_index);
        let is_lost = observers
            .chain([&index])
            .all(|node| self.is_unreachable(*node, now));
        (is_connected && is_lost).then_some(false)
    }

    /// The peers that this node does not reach, but has not marked as dead. A mark resets connections, so it
    /// needs a vote. Preferring other nodes does not.
    pub fn unreachable(&self, now: Duration) -> BTreeSet<u32> {
        let mut peers = self.suspected();
        if self.waited(self.last_contact, now) > MAX_CONTACT_GAP {
            // In a large swarm, querying every peer would take too long.
            peers.extend(self.peers().filter(|index| !self.monitored.contains(index)));
        } else {
            let queried = self.unanswered.keys().copied();
            peers.extend(queried.filter(|index| self.is_unreachable(*index, now)));
        }
        peers.retain(|index| !self.dead.contains(index));
        peers
    }

    /// The observer's list of suspects, or `None` if the observer is unreachable or its list has expired.
    fn report_of(&self, observer: u32, now: Duration) -> Option<&BTreeSet<u32>> {
        let peer = self.peers.get(&observer)?;
        let (report, at) = peer.report.as_ref()?;
        let counts = if peer.monitored {
            !peer.suspected
        } else {
            !self.dead.contains(&observer) && now.saturating_sub(*at) <= REPORT_TTL
        };
        counts.then_some(report)
    }

    /// Whether a peer has not responded to this node's probes or queries for [`REPORT_TTL`].
    fn is_unreachable(&self, index: u32, now: Duration) -> bool {
        let suspect = self.peers.get(&index).filter(|peer| peer.suspected);
        let since = suspect
            .map(|peer| peer.last_seen)
            .or(self.unanswered.get(&index).copied());
        since.is_some_and(|since| self.waited(since, now) > REPORT_TTL)
    }

    /// The time since `since`, without the time before this node's last stall or isolation.
    fn waited(&self, since: Duration, now: Duration) -> Duration {
        now.saturating_sub(since.max(self.awake_since).max(self.connected_since))
    }
}
