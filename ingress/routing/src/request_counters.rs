//! Counts each router's requests, with their results, durations and sizes in both directions. Each report to
//! the agent contains only the counts since the previous report. The agent adds the reports up.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::feed::{Counts, DURATION_BUCKETS, RouterCounts};

/// The counters of one router. Counting takes no lock.
#[derive(Debug, Default)]
pub struct Meter {
    responses: [AtomicU64; 5],
    unanswered: AtomicU64,
    durations: [AtomicU64; DURATION_BUCKETS.len() + 1],
    microseconds: AtomicU64,
    received: AtomicU64,
    sent: AtomicU64,
}

/// The counters of all routers. A removed router keeps its [`Meter`] until its last request ends. Router
/// names come only from labels, so clients cannot make the map of routers grow.
#[derive(Debug, Default)]
pub struct Meters {
    routers: Mutex<HashMap<Name, Arc<Meter>>>,
    /// The counters for requests that match no router.
    pub unmatched: Meter,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Name {
    router: String,
    service: String,
}

impl Meter {
    /// Counts a request. `received` and `sent` are the sizes of the bodies in bytes. The duration of an
    /// upgraded connection (status 101) is not counted.
    pub fn add(&self, status: u16, duration: Duration, received: u64, sent: u64) {
        let add = |counter: &AtomicU64, number| {
            counter.fetch_add(number, Ordering::Relaxed);
        };
        let class = usize::from(status / 100).clamp(1, self.responses.len());
        add(&self.responses[class - 1], 1);
        if class != 1 {
            let microseconds = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
            let bucket = DURATION_BUCKETS.partition_point(|bound| *bound < microseconds);
            add(&self.durations[bucket], 1);
            add(&self.microseconds, microseconds);
        }
        // Most requests have no body, so skip the atomic addition for them.
        if received > 0 {
            add(&self.received, received);
        }
        add(&self.sent, sent);
    }

    /// Records that a counted request got no response from its task.
    pub fn add_unanswered(&self) {
        self.unanswered.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the counts since the last call, or `None` if all are zero.
    fn take(&self) -> Option<Counts> {
        let take = |counter: &AtomicU64| match counter.load(Ordering::Relaxed) {
            0 => 0,
            _ => counter.swap(0, Ordering::Relaxed),
        };
        let counts = Counts {
            responses: self.responses.each_ref().map(take),
            unanswered: take(&self.unanswered),
            durations: self.durations.each_ref().map(take),
            microseconds: take(&self.microseconds),
            received: take(&self.received),
            sent: take(&self.sent),
        };
        (counts != Counts::default()).then_some(counts)
    }
}

impl Meters {
    pub fn get_or_create(&self, router: &str, service: &str) -> Arc<Meter> {
        let name = Name {
            router: router.to_owned(),
            service: service.to_owned(),
        };
        let mut routers = self.routers.lock();
        routers.entry(name).or_default().clone()
    }

    /// Returns the counts since the last call. The caller must keep the result until the agent has received
    /// it.
    pub fn take(&self) -> Vec<RouterCounts> {
        let others = self.unmatched.take().map(|counts| RouterCounts {
            counts,
            ..RouterCounts::default()
        });
        let mut counted = Vec::from_iter(others);
        let mut routers = self.routers.lock();
        routers.retain(|name, meter| {
            // Check for other handles before taking the counts. In the opposite order, a request could add a
            // count and drop its handle in between, and that count would be lost with the meter.
            let is_in_use = Arc::get_mut(meter).is_none();
            counted.extend(meter.take().map(|counts| RouterCounts {
                router: name.router.clone(),
                service: name.service.clone(),
                counts,
            }));
            is_in_use
        });
        counted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_request_is_reported_once() {
        let meters = Meters::default();
        let meter = meters.get_or_create("web", "shop");
        meter.add(200, Duration::from_millis(1), 0, 10);
        meter.add(204, Duration::from_micros(1001), 7, 0);
        meter.add(503, Duration::from_secs(60), 0, 5);
        meter.add(101, Duration::from_secs(60), 1, 1);
        let counted = meters.take();
        let [RouterCounts { counts, .. }] = &counted[..] else {
            panic!("{counted:?}");
        };
        assert_eq!(counts.responses, [1, 2, 0, 0, 1]);
        assert_eq!((counts.received, counts.sent), (8, 16));
        let first = &counts.durations[..2];
        let last = counts.durations[DURATION_BUCKETS.len()];
        assert_eq!((first, last, counts.microseconds), (&[1, 1][..], 1, 60_002_001));
        assert!(meters.take().is_empty());
    }

    /// A router's last request may outlive the router.
    #[test]
    fn removed_router_is_counted_until_requests_end() {
        let meters = Meters::default();
        let last = meters.get_or_create("web", "shop");
        assert!(meters.take().is_empty());
        last.add(200, Duration::ZERO, 0, 0);
        drop(last);
        assert_eq!(meters.take().len(), 1);
        assert!(meters.routers.lock().is_empty());
    }
}
