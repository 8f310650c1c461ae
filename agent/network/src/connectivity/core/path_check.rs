//! Tests the path between two nodes. Decides whether the path is broken, in which direction, and when to test
//! it again.
//!
//! A test run first sends a small request and waits for the response. The run then sends a request that is
//! padded to the containers' MTU.

use std::time::Duration;

use crate::connectivity::core::frame::TestKind;

/// The path counts as broken after this many requests without a response.
const MAX_REQUESTS: u32 = 5;
/// The pause between two requests of a test run.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);
/// A broken path is tested again after this time. A working path is tested less often
/// ([`PathCheck::interval`]).
const RETEST_INTERVAL: Duration = Duration::from_secs(10);
/// How many extra requests are sent when the other node stops responding on a path that used to work. They
/// delay the decision that the path is broken, so the other node has time to start its own test. If the other
/// node's requests arrive meanwhile, this node knows that only the outgoing direction is broken.
const EXTRA_REQUESTS: u32 = 18;
/// The incoming direction counts as broken if no packet arrives for this long. The other node keeps retesting
/// a broken path, so one of its requests would arrive within this time if the incoming direction worked.
const INBOUND_TIMEOUT: Duration = Duration::from_secs(20);
/// If the other node sends the same request this many times, this node's responses are not reaching it.
const REPEAT_THRESHOLD: u32 = 3;

/// The direction in which a path is broken, as seen from this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathFailure {
    /// No packets arrive from the other node. The opposite direction may or may not work.
    Inbound,
    Outbound,
    /// Small packets pass, but large ones from the other node do not arrive.
    LargeInbound,
    LargeOutbound,
}

#[derive(Debug)]
pub struct PathCheck {
    due: Duration,
    /// The time between two tests while the path works.
    interval: Duration,
    /// The time at which the current test run began.
    started_at: Duration,
    /// Whether the path was already in use before this node began to test it.
    is_established: bool,
    /// The id of the current test run. Responses with another id are ignored.
    run_id: u64,
    requests_sent: u32,
    /// Whether a small request got a response in the current test run.
    small_acked: bool,
    /// Whether the other node has confirmed that it received a large request in the current test run.
    large_acked: bool,
    last_received: Option<Duration>,
    /// The id of the other node's latest test run, and how many requests of that run have arrived here.
    peer_run: (u64, u32),
    is_done: bool,
    failure: Option<PathFailure>,
}

impl PathCheck {
    /// Creates the check for one path. Set `is_established` if the other node has been up for a while. Such a
    /// node may not be sending tests now, so its silence does not show that the incoming direction is broken.
    pub fn new(now: Duration, interval: Duration, is_established: bool) -> Self {
        Self {
            due: now,
            interval,
            started_at: now,
            is_established,
            run_id: 0,
            requests_sent: 0,
            small_acked: false,
            large_acked: false,
            last_received: None,
            peer_run: (0, 0),
            is_done: false,
            failure: None,
        }
    }

    /// Abandons the current test run, and starts a new one at once.
    pub fn restart(&mut self, now: Duration) {
        self.end_run(now);
    }

    /// Starts a new test run at once, unless one is already in progress.
    pub fn start_if_idle(&mut self, now: Duration) {
        if self.requests_sent == 0 {
            self.due = self.due.min(now);
        }
    }

    /// Discards the latest test result, and restores the earlier result `before`.
    pub fn restore_result(&mut self, before: Option<PathFailure>) {
        self.failure = before;
    }

    /// Sets the time between two tests of a working path.
    pub fn set_interval(&mut self, interval: Duration, now: Duration) {
        if interval < self.interval && self.requests_sent == 0 {
            self.due = self.due.min(now + interval);
        }
        self.interval = interval;
    }

    /// Whether the path is broken, or at least `MAX_REQUESTS` consecutive requests got no response.
    pub fn is_suspect(&self) -> bool {
        self.failure.is_some() || self.requests_sent >= MAX_REQUESTS
    }

    fn end_run(&mut self, next: Duration) {
        self.requests_sent = 0;
        self.small_acked = false;
        self.large_acked = false;
        self.due = next;
    }

    pub fn due(&self) -> Duration {
        self.due
    }

    /// Whether at least one test run has finished.
    pub fn is_done(&self) -> bool {
        self.is_done
    }

    pub fn failure(&self) -> Option<PathFailure> {
        self.failure
    }

    /// Returns the request that is due now, with the id of its test run. A new run uses `run_id`, which must
    /// never repeat.
    pub fn poll(&mut self, now: Duration, run_id: u64) -> Option<(TestKind, u64)> {
        if now < self.due {
            return None;
        }
        if self.requests_sent >= MAX_REQUESTS
            && !(self.is_direction_unknown(now) && self.requests_sent < MAX_REQUESTS + EXTRA_REQUESTS)
        {
            self.failure = Some(self.verdict(now));
            self.is_done = true;
            self.end_run(now + RETEST_INTERVAL);
            return None;
        }
        if self.requests_sent == 0 && !self.small_acked {
            (self.run_id, self.started_at) = (run_id, now);
        }
        self.requests_sent += 1;
        self.due = now + REQUEST_INTERVAL;
        let kind = if self.small_acked {
            TestKind::LargeRequest
        } else {
            TestKind::Request
        };
        Some((kind, self.run_id))
    }

    fn has_worked(&self) -> bool {
        self.failure.is_none() && (self.is_done || self.is_established)
    }

    /// Whether packets arrive from the other node. Packets that arrived before the path broke are ignored.
    fn is_receiving(&self, now: Duration) -> bool {
        let since = if self.has_worked() {
            self.started_at
        } else {
            now.saturating_sub(INBOUND_TIMEOUT)
        };
        self.last_received.is_some_and(|at| at >= since)
    }

    fn is_direction_unknown(&self, now: Duration) -> bool {
        !self.small_acked && self.has_worked() && !self.is_receiving(now)
    }

    fn verdict(&self, now: Duration) -> PathFailure {
        let is_receiving = self.is_receiving(now);
        match (self.small_acked, self.large_acked) {
            (false, _) if is_receiving => PathFailure::Outbound,
            (false, _) => PathFailure::Inbound,
            (true, true) => PathFailure::LargeInbound,
            (true, false) => PathFailure::LargeOutbound,
        }
    }

    /// Records a packet from the other node.
    pub fn handle_packet(&mut self, kind: TestKind, run_id: u64, now: Duration) {
        self.last_received = Some(now);
        let is_response = run_id == self.run_id && self.requests_sent > 0;
        match kind {
            TestKind::Request | TestKind::LargeRequest => self.count_peer_request(run_id, now),
            TestKind::Response if is_response && !self.small_acked => {
                self.small_acked = true;
                self.requests_sent = 0;
                self.due = now;
            }
            TestKind::LargeAck if is_response => self.large_acked = true,
            TestKind::LargeResponse if is_response && self.small_acked => {
                self.failure = None;
                self.is_done = true;
                self.end_run(now + self.interval);
            }
            _ => {}
        }
    }

    fn count_peer_request(&mut self, run_id: u64, now: Duration) {
        let (last_id, count) = self.peer_run;
        self.peer_run = (run_id, if last_id == run_id { count + 1 } else { 1 });
        if self.peer_run.1 == REPEAT_THRESHOLD {
            self.start_if_idle(now);
        }
    }
}
