//! Sums the counters of this node's gateway for `skep gateway stats` and Prometheus. Gateway processes can be
//! replaced at any time, so each process sends increments instead of totals. Nothing is lost or counted
//! twice.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use skep_model::RequestCounts;
use skep_model::api::gateway::RouterStats;
use skep_routing::feed::{Counts, DURATION_BUCKETS, RouterCounts};

mod metrics;

/// Length of the sliding window for recent requests.
const WINDOW: Duration = Duration::from_secs(60);
/// The window advances in steps of this length.
const WINDOW_STEP: Duration = Duration::from_secs(5);
/// The max number of gateway routers that have counters. At the limit, routers without a request during the
/// last `WINDOW` are evicted. If the limit is still reached, requests to new routers are not counted.
const MAX_ROUTERS: usize = 10_000;

/// The gateway's request statistics since the agent started.
#[derive(Debug, Default)]
pub struct GatewayStats {
    totals: BTreeMap<RouterKey, Counts>,
    /// The steps of the sliding window, oldest first, each with its start time.
    recent: VecDeque<(Duration, BTreeMap<RouterKey, Counts>)>,
}

/// Identifies a gateway router by its service and name. Both fields are empty for requests that match no
/// router.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct RouterKey {
    service: String,
    name: String,
}

impl GatewayStats {
    /// Adds the increments that a gateway process has sent. `now` is the time since boot, as in
    /// [`GatewayStats::rows`].
    pub fn add(&mut self, now: Duration, counted: Vec<RouterCounts>) {
        self.recent
            .retain(|(start, _)| now.saturating_sub(*start) < WINDOW);
        if self.totals.len() >= MAX_ROUTERS {
            let recent = &self.recent;
            self.totals
                .retain(|router, _| recent.iter().any(|(_, routers)| routers.contains_key(router)));
        }
        let last = self.recent.back();
        if last.is_none_or(|(start, _)| now.saturating_sub(*start) >= WINDOW_STEP) {
            self.recent.push_back((now, BTreeMap::new()));
        }
        let Some((_, last)) = self.recent.back_mut() else {
            return;
        };
        for increment in counted {
            let router = RouterKey {
                service: increment.service,
                name: increment.router,
            };
            if self.totals.len() < MAX_ROUTERS || self.totals.contains_key(&router) {
                last.entry(router.clone()).or_default().add(&increment.counts);
                self.totals.entry(router).or_default().add(&increment.counts);
            }
        }
    }

    /// Returns the totals of each service, by name.
    pub fn by_service(&self) -> BTreeMap<String, RequestCounts> {
        let mut services: BTreeMap<String, RequestCounts> = BTreeMap::new();
        for (router, counts) in self
            .totals
            .iter()
            .filter(|(router, _)| !router.service.is_empty())
        {
            let total = services.entry(router.service.clone()).or_default();
            total.requests = total.requests.saturating_add(sum(&counts.responses));
            total.errors = total.errors.saturating_add(counts.responses[4]);
            total.unanswered = total.unanswered.saturating_add(counts.unanswered);
        }
        services
    }

    /// Returns one row per router, sorted by service and router.
    pub fn rows(&self, now: Duration) -> Vec<RouterStats> {
        let mut minute: BTreeMap<&RouterKey, Counts> = BTreeMap::new();
        let recent = self.recent.iter();
        let recent = recent.filter(|(start, _)| now.saturating_sub(*start) < WINDOW);
        for (router, counts) in recent.flat_map(|(_, routers)| routers) {
            minute.entry(router).or_default().add(counts);
        }
        let rows = self.totals.iter().map(|(router, all)| {
            let minute = minute.remove(router).unwrap_or_default();
            row(router, all, &minute)
        });
        rows.collect()
    }
}

fn row(router: &RouterKey, all: &Counts, minute: &Counts) -> RouterStats {
    let requests = sum(&minute.responses) as f64;
    RouterStats {
        router: router.name.clone(),
        service: router.service.clone(),
        requests: sum(&all.responses),
        requests_per_second: requests / WINDOW.as_secs_f64(),
        errors: minute.responses[4] as f64 / requests.max(1.0),
        unanswered: (minute.unanswered as f64 / requests.max(1.0)).min(1.0),
        p50: quantile(minute, 0.5),
        p99: quantile(minute, 0.99),
        received_bytes: minute.received,
        sent_bytes: minute.sent,
    }
}

/// Estimates a quantile in seconds, like Prometheus's `histogram_quantile`: durations are assumed to be
/// spread evenly within a bucket, and are capped at the last bound.
fn quantile(counts: &Counts, fraction: f64) -> Option<f64> {
    let total = sum(&counts.durations);
    let rank = fraction * total as f64;
    let mut before = 0.0;
    let mut lower = 0.0;
    for (count, upper) in counts.durations.iter().zip(DURATION_BUCKETS.map(seconds)) {
        let count = *count as f64;
        if count > 0.0 && before + count >= rank {
            return Some(lower + (upper - lower) * (rank - before) / count);
        }
        (before, lower) = (before + count, upper);
    }
    (total > 0).then_some(lower)
}

/// Sums the counts with saturation, because the gateway's container is untrusted and its numbers must not
/// make the agent panic.
fn sum(counts: &[u64]) -> u64 {
    counts.iter().copied().fold(0, u64::saturating_add)
}

fn seconds(microseconds: u64) -> f64 {
    microseconds as f64 / 1e6
}

#[cfg(test)]
mod tests;
