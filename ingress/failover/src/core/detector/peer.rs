//! What the failure detector knows about one peer: its latest datagram, acknowledgements and suspects.

use std::collections::BTreeSet;
use std::time::Duration;

use super::timeout::AdaptiveTimeout;

#[derive(Debug)]
pub struct PeerState {
    /// Whether this node and the peer probe each other. They are then each other's observers.
    pub monitored: bool,
    pub monitored_since: Duration,
    pub observers: BTreeSet<u32>,
    /// Close peers never relax. `calm.rs` explains both terms.
    pub is_close: bool,
    pub is_relaxed: bool,
    /// The earliest time of the next query of a check.
    pub next_check: Duration,
    /// The latest datagram from the peer. The next datagram to the peer acknowledges it.
    pub latest: Option<Latest>,
    /// The highest sequence number that the peer has acknowledged.
    pub acknowledged: u64,
    /// When the peer was last seen, or its timer was restarted.
    pub last_seen: Duration,
    /// Whether `last_seen` is the time of a real acknowledgement. If it is not, the interval until the next
    /// acknowledgement is not a valid sample for the adaptive timeout.
    pub has_baseline: bool,
    pub timeout: AdaptiveTimeout,
    pub suspected: bool,
    /// The peer's latest list of suspects, with its time of arrival.
    pub report: Option<(BTreeSet<u32>, Duration)>,
    /// Since when the peer has responded without interruption.
    pub responsive_since: Option<Duration>,
    pub rtt: Option<Duration>,
    /// When the last datagram was sent to the peer.
    pub sent: Duration,
    /// When the last valid acknowledgement arrived. Initially, this is when the peer was added.
    pub last_ack: Duration,
    /// The earliest time of the next regular query.
    pub next_query: Duration,
    /// The earliest times of the next query that replies to a regular datagram, and to an urgent one.
    pub next_reply_query: [Duration; 2],
}

#[derive(Clone, Copy, Debug)]
pub struct Latest {
    pub boot: u64,
    pub sequence: u64,
    pub arrived: Duration,
}

impl PeerState {
    /// `interval` is the time between two probes.
    pub fn new(interval: Duration, now: Duration) -> Self {
        Self {
            monitored: true,
            monitored_since: now,
            observers: BTreeSet::new(),
            is_close: true,
            is_relaxed: false,
            next_check: now,
            latest: None,
            acknowledged: 0,
            last_seen: now,
            has_baseline: false,
            timeout: AdaptiveTimeout::new(interval),
            suspected: false,
            report: None,
            responsive_since: None,
            rtt: None,
            sent: Duration::ZERO,
            last_ack: now,
            next_query: now,
            next_reply_query: [now; 2],
        }
    }

    pub fn restart_clock(&mut self, now: Duration) {
        self.last_seen = now;
        self.has_baseline = false;
    }

    pub fn handle_ack(&mut self, arrived: Duration) {
        // The clock may have been restarted while the datagram waited.
        let seen = arrived.max(self.last_seen);
        if self.has_baseline {
            self.timeout.record(seen - self.last_seen);
        }
        self.has_baseline = true;
        self.last_seen = seen;
        self.suspected = false;
        self.responsive_since.get_or_insert(seen);
    }
}
