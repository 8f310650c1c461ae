//! Decides which node takes a floating IP, and when. Sets how long lower-ranked nodes wait, and how
//! often the holder renews its claim. Also sets how soon a higher-ranked node gets the address back after an
//! absence.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::granting::LEASE;
use crate::core::detector::FailureDetector;
use crate::core::probe_spec::Lease;

/// The safety margin by which a holder gives up the address before its grants expire. It allows for clock
/// drift, and for the time to update the kernel.
pub const MARGIN: Duration = Duration::from_millis(20);
/// How often the holder renews its lease. The lease survives several lost claims in a row.
pub const RENEW_INTERVAL: Duration = Duration::from_millis(50);
/// How often a candidate repeats its claim.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(25);
/// How much longer a candidate waits before claiming, for each higher-ranked owner that seems to be alive.
pub const RANK_WAIT: Duration = Duration::from_millis(60);
/// How long a higher-ranked owner must have been responding to probes before it gets the address back.
pub const FAILBACK_DELAY: Duration = Duration::from_secs(5);
/// How long the holder waits for another node to accept a transfer. After this timeout, the holder renews its
/// own lease, which has not expired yet.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(200);
/// The holder starts a voluntary transfer only if at least this much of its lease remains.
const MIN_REMAINING_LEASE: Duration = Duration::from_millis(250);
/// After a node refuses or releases the address, it is not offered the address again for this long.
const TRANSFER_BACKOFF: Duration = Duration::from_secs(5);
/// How long a candidate lets higher-ranked candidates go first, within each `DEFER_PERIOD`. For the rest of
/// the period it competes with them, because they may be unable to reach a majority.
const DEFER_TIME: Duration = Duration::from_millis(200);
const DEFER_PERIOD: Duration = Duration::from_millis(800);
/// The max number of claims to remember. It covers all claims that can be sent during one lease.
const MAX_PENDING_CLAIMS: usize = 20;

/// This node's state as an *owner*: a node that may hold the address, whether or not it holds it now.
#[derive(Debug, Default)]
pub struct Owner {
    /// The number of the latest claim.
    pub number: u64,
    /// The numbers of the latest claims, each with the time when it was sent.
    sent: VecDeque<(u64, Duration)>,
    /// The earliest time at which each observer's grant can expire.
    granted: BTreeMap<u32, Duration>,
    /// Until when this node holds the address.
    until: Option<Duration>,
    /// The earliest time of the next claim.
    pub next: Duration,
    /// The time at which this node considers the address free. By then, the grants to the holder, or to a
    /// higher-ranked candidate, will have expired.
    pub free_at: Duration,
    pub outgoing: Option<OutgoingTransfer>,
    pub incoming: Option<IncomingTransfer>,
    /// The nodes to which this node has offered the address since its last renewal. Any of them may hold the
    /// address, even if the transfer seemed to fail.
    handed_to: BTreeSet<u32>,
    /// Whether this node has announced that it is the holder.
    pub is_announced: bool,
    /// For each node, the time until which it is not offered the address.
    backoffs: BTreeMap<u32, Duration>,
    /// Whether this node may hold the address with only its own vote: the only other observer is silent, and
    /// this node is still connected to the network.
    pub alone: bool,
    /// The highest term that an observer has reported.
    pub seen_term: u64,
    /// When this node began to defer to higher-ranked candidates.
    defers_since: Option<Duration>,
}

/// A transfer from this node. The node does not renew its lease meanwhile.
#[derive(Clone, Copy, Debug)]
pub struct OutgoingTransfer {
    pub to: u32,
    pub deadline: Duration,
    pub retry: Duration,
}

/// A transfer to this node.
#[derive(Clone, Copy, Debug)]
pub struct IncomingTransfer {
    pub by: u32,
    pub until: Duration,
}

/// What a holder does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Keep,
    Transfer(u32),
    GiveUp,
}

impl Owner {
    /// Creates the state. `free_at` is the time by which any existing lease will have expired.
    pub fn new(free_at: Duration) -> Self {
        Self {
            free_at,
            ..Self::default()
        }
    }

    pub fn until(&self) -> Option<Duration> {
        self.until
    }

    pub fn has_handed_to(&self, node: u32) -> bool {
        self.handed_to.contains(&node)
    }

    /// Records a new claim.
    pub fn claim(&mut self, now: Duration) {
        self.number += 1;
        self.sent.push_back((self.number, now));
        if self.sent.len() > MAX_PENDING_CLAIMS {
            self.sent.pop_front();
        }
    }

    pub fn has_grant_of(&self, observer: u32, now: Duration) -> bool {
        self.granted.get(&observer).is_some_and(|until| now < *until)
    }

    /// Records a grant. Returns whether it starts or extends this node's lease.
    pub fn record_grant(
        &mut self,
        observer: u32,
        number: u64,
        lease: &Lease,
        me: u32,
        now: Duration,
    ) -> bool {
        let Some((_, sent)) = self.sent.iter().find(|(sent, _)| *sent == number) else {
            return false;
        };
        let bound = *sent + LEASE - MARGIN;
        let until = self.granted.entry(observer).or_insert(bound);
        *until = bound.max(*until);
        let until = self.majority_until(lease, me).filter(|until| now < *until);
        let longer = until.is_some() && until > self.until;
        if longer {
            self.until = until;
            self.handed_to.clear();
        }
        longer
    }

    /// Whether this node has unexpired grants from a majority.
    pub fn has_majority(&self, lease: &Lease, me: u32, now: Duration) -> bool {
        self.majority_until(lease, me).is_some_and(|until| now < until)
    }

    /// Starts or extends this node's lease, although no majority has granted it.
    pub fn extend_without_majority(&mut self, now: Duration) {
        self.until = Some(now + LEASE - MARGIN);
    }

    /// The time until which this node has grants from a majority.
    fn majority_until(&self, lease: &Lease, me: u32) -> Option<Duration> {
        let observers = &lease.observers;
        if self.alone && is_one_of_two(lease, me) {
            return self.granted.get(&me).copied();
        }
        let mut bound: Vec<Duration> = observers
            .iter()
            .filter_map(|observer| self.granted.get(observer).copied())
            .collect();
        bound.sort_unstable_by(|one, other| other.cmp(one));
        bound.get(observers.len() / 2).copied()
    }

    pub fn record_denial(&mut self, observer: u32) {
        self.granted.remove(&observer);
    }

    /// Whether this node currently defers to higher-ranked candidates.
    pub fn defers(&mut self, now: Duration) -> bool {
        let since = *self.defers_since.get_or_insert(now);
        now.saturating_sub(since).as_millis() % DEFER_PERIOD.as_millis() < DEFER_TIME.as_millis()
    }

    /// Resets the timer for deferring to higher-ranked candidates, because the address has a holder.
    pub fn end_candidacy(&mut self) {
        self.defers_since = None;
    }

    /// Discards all grants, including those in flight. Returns whether this node had sent a claim.
    pub fn withdraw(&mut self) -> bool {
        let has_claimed = !self.sent.is_empty();
        self.sent.clear();
        self.granted.clear();
        has_claimed
    }

    /// Ends this node's lease, and discards its grants.
    pub fn lose(&mut self) {
        self.until = None;
        self.is_announced = false;
        self.outgoing = None;
        self.handed_to.clear();
        self.granted.clear();
        self.sent.clear();
    }

    /// Starts a transfer and discards all grants. The current lease stays valid until it expires.
    pub fn begin_transfer(&mut self, to: u32, now: Duration) {
        self.granted.clear();
        self.sent.clear();
        self.handed_to.insert(to);
        self.outgoing = Some(OutgoingTransfer {
            to,
            deadline: now + TRANSFER_TIMEOUT,
            retry: now,
        });
    }

    /// Aborts a failed transfer, and resumes the renewals.
    pub fn abort_transfer(&mut self, now: Duration) {
        if let Some(outgoing) = self.outgoing.take() {
            self.back_off_from(outgoing.to, now);
            self.next = now;
        }
    }

    /// Suspends transfers to a node that has refused or released the address.
    pub fn back_off_from(&mut self, node: u32, now: Duration) {
        self.backoffs.insert(node, now + TRANSFER_BACKOFF);
    }

    /// Delays this node's next claim until at least `lapse`.
    pub fn wait_until(&mut self, lapse: Duration) {
        self.free_at = self.free_at.max(lapse);
    }

    pub fn clear_backoffs(&mut self) {
        self.backoffs.clear();
    }

    /// Whether enough of the lease remains to try a transfer and still renew the lease if the transfer fails.
    pub fn may_transfer(&self, now: Duration) -> bool {
        self.until.is_some_and(|until| now + MIN_REMAINING_LEASE <= until)
    }

    /// Decides whether to keep, transfer or release the address. `must_leave` rules out keeping it.
    pub fn decision(
        &self,
        lease: &Lease,
        me: u32,
        must_leave: bool,
        detector: &FailureDetector,
        now: Duration,
    ) -> Decision {
        let min_uptime = if must_leave {
            Duration::ZERO
        } else {
            FAILBACK_DELAY
        };
        for &owner in &lease.owners {
            if owner == me && !must_leave {
                return Decision::Keep;
            }
            let is_backed_off = self.backoffs.get(&owner).is_some_and(|until| now < *until);
            let is_responsive = detector
                .responsive_for(owner, now)
                .is_some_and(|time| time >= min_uptime);
            if owner != me && !is_backed_off && is_responsive && !detector.is_quiet(owner, now) {
                return Decision::Transfer(owner);
            }
        }
        if must_leave {
            Decision::GiveUp
        } else {
            Decision::Keep
        }
    }

    /// Returns when this node may claim the address, or `None` if it is not an owner. Higher-ranked owners
    /// get to claim first, except for `lapsed`, which is the node that has just lost the address.
    pub fn candidate_at(
        &self,
        lease: &Lease,
        me: u32,
        lapsed: Option<u32>,
        detector: &FailureDetector,
    ) -> Option<Duration> {
        let rank = rank(lease, me)?;
        if self.incoming.is_some() {
            return Some(self.next);
        }
        let better = lease.owners.iter().take(rank);
        let waiting = better.filter(|owner| Some(**owner) != lapsed && !detector.is_suspected(**owner));
        let wait = RANK_WAIT * u32::try_from(waiting.count()).unwrap_or(u32::MAX);
        Some(self.next.max(self.free_at.saturating_add(wait)))
    }
}

/// The node's position among the owners. 0 is the highest rank.
pub fn rank(lease: &Lease, node: u32) -> Option<usize> {
    lease.owners.iter().position(|owner| *owner == node)
}

/// Whether `node` outranks `than`. Nodes that are not owners rank last.
pub fn is_better(lease: &Lease, node: u32, than: u32) -> bool {
    let order = |node| (rank(lease, node).unwrap_or(usize::MAX), node);
    order(node) < order(than)
}

pub fn is_one_of_two(lease: &Lease, node: u32) -> bool {
    lease.observers.len() == 2 && lease.observers.contains(&node)
}
