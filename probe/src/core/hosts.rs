//! Distinguishes a dead host from a host whose agent is down. If only the agent is down, the host's tasks keep running.
//!
//! A host that answers a knock (`io/knock.rs`) is up. But a host that is shutting down also answers for a moment. The first answers
//! are therefore trusted only briefly. Several answers in a row are trusted for longer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// From this many answers on, the longer trust applies. Where answers are the answers, Linux sends six at once and then one a second
/// (`icmp_ratelimit`).
const FIRST: u32 = 4;
const BELIEVED_FIRST: Duration = Duration::from_millis(250);
const BELIEVED: Duration = Duration::from_millis(1500);
/// Answers further apart belong to different silences.
const BREAK: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub struct Hosts {
    answers: BTreeMap<u32, Answers>,
    /// Marked peers that were told to be up.
    told: BTreeSet<u32>,
}

#[derive(Debug, Default)]
struct Answers {
    count: u32,
    last: Duration,
    up_until: Duration,
}

impl Hosts {
    /// The host of a peer answered a knock.
    pub fn answered(&mut self, peer: u32, now: Duration) {
        let answers = self.answers.entry(peer).or_default();
        if now.saturating_sub(answers.last) > BREAK {
            answers.count = 0;
        }
        answers.count = answers.count.saturating_add(1);
        answers.last = now;
        let believed = if answers.count < FIRST {
            BELIEVED_FIRST
        } else {
            BELIEVED
        };
        answers.up_until = now + believed;
    }

    /// Trusts a peer's host until a first knock can have been answered. This is for peers that this node does not probe: it learns
    /// of their silence only with the mark, and has not knocked before.
    pub fn expect(&mut self, peer: u32, now: Duration) {
        let answers = self.answers.entry(peer).or_default();
        answers.up_until = answers.up_until.max(now + BELIEVED_FIRST);
    }

    fn is_up(&self, peer: u32, now: Duration) -> bool {
        self.answers
            .get(&peer)
            .is_some_and(|answers| now < answers.up_until)
    }

    /// A peer is marked: whether its host is up.
    pub fn mark(&mut self, peer: u32, now: Duration) -> bool {
        let up = self.is_up(peer, now);
        if up {
            self.told.insert(peer);
        }
        up
    }

    /// The marked peers whose host is up.
    pub fn up(&self) -> &BTreeSet<u32> {
        &self.told
    }

    /// Of the peers that are marked: whether their host is up, where that has changed.
    pub fn changes(&mut self, alive: &BTreeMap<u32, bool>, now: Duration) -> Vec<(u32, bool)> {
        self.answers.retain(|peer, _| alive.contains_key(peer));
        self.told.retain(|peer| alive.get(peer) == Some(&false));
        let mut changes = Vec::new();
        for (&peer, _) in alive.iter().filter(|(_, alive)| !**alive) {
            let up = self.is_up(peer, now);
            if up == self.told.contains(&peer) {
                continue;
            }
            if up {
                self.told.insert(peer);
            } else {
                self.told.remove(&peer);
            }
            changes.push((peer, up));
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
    fn an_agent_that_is_away_is_told_from_a_host_that_is() {
        let marked = BTreeMap::from(MARKED);
        let mut hosts = Hosts::default();
        for at in [0, 100, 200, 300] {
            hosts.answered(2, ms(at));
        }
        assert_eq!(hosts.changes(&marked, ms(400)), [(2, true)]);
        assert_eq!(hosts.changes(&marked, ms(500)), [], "once");
        for at in [1300, 2300, 3300] {
            hosts.answered(2, ms(at));
            assert_eq!(hosts.changes(&marked, ms(at + 999)), []);
        }
        assert_eq!(hosts.changes(&marked, ms(4801)), [(2, false)]);
    }

    #[test]
    fn a_host_that_goes_down_is_not_taken_for_up_for_long() {
        let marked = BTreeMap::from(MARKED);
        let mut hosts = Hosts::default();
        for at in [0, 100] {
            hosts.answered(2, ms(at));
        }
        assert_eq!(hosts.changes(&marked, ms(351)), []);
    }

    #[test]
    fn a_host_that_was_not_asked_yet_has_time_to_answer() {
        let marked = BTreeMap::from(MARKED);
        for (answer_at, later) in [(Some(200), vec![]), (None, vec![(2, false)])] {
            let mut hosts = Hosts::default();
            hosts.expect(2, ms(0));
            assert!(hosts.mark(2, ms(0)));
            if let Some(at) = answer_at {
                hosts.answered(2, ms(at));
            }
            assert_eq!(hosts.changes(&marked, ms(300)), later);
        }
    }

    #[test]
    fn each_mark_begins_anew() {
        let marked = BTreeMap::from(MARKED);
        let mut hosts = Hosts::default();
        for at in [0, 100, 200, 300] {
            hosts.answered(2, ms(at));
        }
        assert!(hosts.mark(2, ms(400)));
        assert_eq!(hosts.changes(&marked, ms(400)), [], "the mark has told");
        assert_eq!(hosts.changes(&BTreeMap::from([(2, true)]), ms(500)), []);
        assert!(!hosts.mark(2, ms(4000)));
        assert_eq!(hosts.changes(&marked, ms(4000)), []);
    }
}
