//! Detects other hosts that answer for a floating IP. Leases rule those out only among nodes that ask the
//! same observers.

use std::time::Duration;

use super::environment::{AddressProbe, Context};

pub const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// How long this node reports a conflict to the others after its last answered probe.
const REPORT_TIME: Duration = Duration::from_secs(1);
/// How long a conflict is remembered. Reports are repeated every second, and one may be lost.
const CONFLICT_TTL: Duration = Duration::from_secs(3);
/// If a probe is later than this, this node was paused, and its earlier probes no longer count.
const MAX_DELAY: Duration = Duration::from_millis(500);
/// After this many failed probes in a row, a conflict could go unnoticed.
const MAX_FAILURES: u8 = 5;

/// Probes one address while it is polled.
#[derive(Debug, Default)]
pub struct ConflictDetector {
    /// When the first of the latest consecutive, unanswered probes was sent.
    since: Option<Duration>,
    unanswered_for: Duration,
    next_probe: Duration,
    /// The number of the latest consecutive probes that failed.
    failures: u8,
    /// Until when this node reports a conflict that its own probes have found.
    found_until: Option<Duration>,
    /// Until when a conflict is known, from this node's probes or from another node's report.
    known_until: Option<Duration>,
}

impl ConflictDetector {
    /// Sends a probe if one is due. Returns whether another host has answered the previous probe.
    pub fn poll(&mut self, index: u32, interval: Duration, context: &mut Context<'_>) -> bool {
        let now = context.now;
        if now < self.next_probe {
            return false;
        }
        // The first result of a series is ignored, because it covers the time before the series.
        let series = self.since.filter(|_| now <= self.next_probe + MAX_DELAY);
        self.next_probe = now + interval;
        let result = context.environment.probe_address(index);
        self.failures = match result {
            AddressProbe::Failed => self.failures.saturating_add(1),
            AddressProbe::Answered | AddressProbe::Unanswered => 0,
        };
        let since = series
            .filter(|_| result == AddressProbe::Unanswered)
            .unwrap_or(now);
        self.since = (result != AddressProbe::Failed).then_some(since);
        self.unanswered_for = now.saturating_sub(since);
        let is_answered = series.is_some() && result == AddressProbe::Answered;
        if is_answered {
            self.next_probe = now + PROBE_INTERVAL;
            self.found_until = Some(now + REPORT_TIME);
            self.record(now);
        }
        is_answered
    }

    /// Records that another host answers for the address.
    pub fn record(&mut self, now: Duration) {
        self.known_until = Some(now + CONFLICT_TTL);
    }

    /// Whether another host has recently answered this node's probes.
    pub fn is_found(&self) -> bool {
        self.found_until.is_some()
    }

    /// Whether another host has recently answered any node's probes.
    pub fn is_known(&self) -> bool {
        self.known_until.is_some()
    }

    /// Forgets a conflict that was not confirmed in time.
    pub fn expire(&mut self, now: Duration) {
        self.found_until = self.found_until.filter(|until| now < *until);
        self.known_until = self.known_until.filter(|until| now < *until);
    }

    /// Forgets the conflict, because the address has a holder.
    pub fn resolve(&mut self) {
        self.found_until = None;
        self.known_until = None;
    }

    /// How long the probes have been unanswered.
    pub fn unanswered_for(&self) -> Duration {
        self.unanswered_for
    }

    /// Whether the probes keep failing.
    pub fn is_failing(&self) -> bool {
        self.failures >= MAX_FAILURES
    }

    /// Discards the results so far.
    pub fn reset(&mut self) {
        self.failures = 0;
        self.since = None;
        self.unanswered_for = Duration::ZERO;
    }

    /// Discards the results so far, and sends no probe before `time`.
    pub fn pause_until(&mut self, time: Duration) {
        self.reset();
        self.next_probe = time;
    }
}
