//! Distinguishes a dead host from a host whose agent is down. If only the agent is down, the host's tasks
//! keep running.
//!
//! A host that replies to an echo packet (`io/echo.rs`) is up. But a host that is shutting down also replies
//! for a moment. The first replies are therefore trusted only briefly. Several replies in a row are trusted
//! for longer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// After this many consecutive echo replies, a host counts as up for `CONFIRMED_TTL` after each reply,
/// instead of `INITIAL_TTL`. If the replies are ICMP errors, Linux sends a burst of six and then only one per
/// second (`icmp_ratelimit`). Only `CONFIRMED_TTL` is long enough to bridge that second.
const MIN_REPLIES: u32 = 4;
const INITIAL_TTL: Duration = Duration::from_millis(250);
const CONFIRMED_TTL: Duration = Duration::from_millis(1500);
/// The max time between two echo replies that still count as consecutive.
const MAX_GAP: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub struct Hosts {
    replies: BTreeMap<u32, Replies>,
    /// The peers that are marked as dead but whose host was last reported as up.
    reported_up: BTreeSet<u32>,
}

#[derive(Debug, Default)]
struct Replies {
    count: u32,
    last: Duration,
    up_until: Duration,
}

impl Hosts {
    /// Records an echo reply from a peer's host.
    pub fn handle_reply(&mut self, peer: u32, now: Duration) {
        let replies = self.replies.entry(peer).or_default();
        if now.saturating_sub(replies.last) > MAX_GAP {
            replies.count = 0;
        }
        replies.count = replies.count.saturating_add(1);
        replies.last = now;
        let ttl = if replies.count < MIN_REPLIES {
            INITIAL_TTL
        } else {
            CONFIRMED_TTL
        };
        replies.up_until = now + ttl;
    }

    /// Assumes that a peer's host is up until the first echo reply can arrive. This is needed for peers that
    /// this node does not probe: they get no echo packets until they are marked as dead.
    pub fn assume_up(&mut self, peer: u32, now: Duration) {
        let replies = self.replies.entry(peer).or_default();
        replies.up_until = replies.up_until.max(now + INITIAL_TTL);
    }

    /// Whether the peer's host has replied recently.
    pub fn is_up(&self, peer: u32, now: Duration) -> bool {
        self.replies
            .get(&peer)
            .is_some_and(|replies| now < replies.up_until)
    }

    /// Records that a peer was marked as dead. Returns whether its host is up.
    pub fn mark(&mut self, peer: u32, now: Duration) -> bool {
        let up = self.is_up(peer, now);
        if up {
            self.reported_up.insert(peer);
        }
        up
    }

    /// The peers that are marked as dead, but whose host is up.
    pub fn up(&self) -> &BTreeSet<u32> {
        &self.reported_up
    }

    /// Returns `(peer, is_up)` for each peer that is marked as dead and whose host has come up or gone down.
    pub fn changes(&mut self, alive: &BTreeMap<u32, bool>, now: Duration) -> Vec<(u32, bool)> {
        self.replies.retain(|peer, _| alive.contains_key(peer));
        self.reported_up.retain(|peer| alive.get(peer) == Some(&false));
        let mut changes = Vec::new();
        for (&peer, _) in alive.iter().filter(|(_, alive)| !**alive) {
            let up = self.is_up(peer, now);
            let has_changed = if up {
                self.reported_up.insert(peer)
            } else {
                self.reported_up.remove(&peer)
            };
            if has_changed {
                changes.push((peer, up));
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MARKED: [(u32, bool); 2] = [(1, true), (2, false)];

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(10_000 + ms)
    }

    #[test]
    fn distinguishes_agent_failure_from_host_failure() {
        let marked = BTreeMap::from(MARKED);
        let mut hosts = Hosts::default();
        for at in [0, 100, 200, 300] {
            hosts.handle_reply(2, ms(at));
        }
        assert_eq!(hosts.changes(&marked, ms(400)), [(2, true)]);
        assert_eq!(hosts.changes(&marked, ms(500)), [], "once");
        for at in [1300, 2300, 3300] {
            hosts.handle_reply(2, ms(at));
            assert_eq!(hosts.changes(&marked, ms(at + 999)), []);
        }
        assert_eq!(hosts.changes(&marked, ms(4801)), [(2, false)]);
    }

    #[test]
    fn host_failure_is_detected_quickly() {
        let marked = BTreeMap::from(MARKED);
        let mut hosts = Hosts::default();
        for at in [0, 100] {
            hosts.handle_reply(2, ms(at));
        }
        assert_eq!(hosts.changes(&marked, ms(351)), []);
    }

    #[test]
    fn unprobed_host_gets_grace_period() {
        let marked = BTreeMap::from(MARKED);
        for (reply_at, later) in [(Some(200), vec![]), (None, vec![(2, false)])] {
            let mut hosts = Hosts::default();
            hosts.assume_up(2, ms(0));
            assert!(hosts.mark(2, ms(0)));
            if let Some(at) = reply_at {
                hosts.handle_reply(2, ms(at));
            }
            assert_eq!(hosts.changes(&marked, ms(300)), later);
        }
    }

    #[test]
    fn each_mark_resets_host_state() {
        let marked = BTreeMap::from(MARKED);
        let mut hosts = Hosts::default();
        for at in [0, 100, 200, 300] {
            hosts.handle_reply(2, ms(at));
        }
        assert!(hosts.mark(2, ms(400)));
        assert_eq!(
            hosts.changes(&marked, ms(400)),
            [],
            "the mark already reported it"
        );
        assert_eq!(hosts.changes(&BTreeMap::from([(2, true)]), ms(500)), []);
        assert!(!hosts.mark(2, ms(4000)));
        assert_eq!(hosts.changes(&marked, ms(4000)), []);
    }
}
