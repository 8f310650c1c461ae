//! The gateway's counters for Prometheus. Users rely on the names and labels, so they must not change.

use skep_host::core::prometheus::{Family, Kind, Label, TextEncoder};
use skep_routing::feed::{Counts, DURATION_BUCKETS};

use super::{GatewayStats, RouterKey, seconds};

impl GatewayStats {
    /// Writes the metrics. Requests that match no router have empty labels.
    pub fn write(&self, text: &mut TextEncoder) {
        let mut requests = text.counter(
            "skep_gateway_requests_total",
            "Requests by the class of their status.",
        );
        for (router, counts) in &self.totals {
            for (class, count) in (1..).zip(counts.responses) {
                let [name, service] = labels(router);
                requests.add(&[name, service, ("code", &format!("{class}xx"))], count);
            }
        }
        let mut unanswered = text.counter(
            "skep_gateway_unanswered_requests_total",
            "Requests whose client gave up waiting for a task. They also count as 4xx.",
        );
        for (router, counts) in &self.totals {
            unanswered.add(&labels(router), counts.unanswered);
        }
        let mut durations = text.family(
            "skep_gateway_request_duration_seconds",
            Kind::Histogram,
            "Time until the end of the response, without WebSockets.",
        );
        for (router, counts) in &self.totals {
            histogram(&mut durations, labels(router), counts);
        }
        let mut received = text.counter(
            "skep_gateway_request_bytes_total",
            "Size of the requests' bodies.",
        );
        for (router, counts) in &self.totals {
            received.add(&labels(router), counts.received);
        }
        let mut sent = text.counter(
            "skep_gateway_response_bytes_total",
            "Size of the response bodies.",
        );
        for (router, counts) in &self.totals {
            sent.add(&labels(router), counts.sent);
        }
    }
}

fn labels(router: &RouterKey) -> [Label<'_>; 2] {
    [("router", &router.name), ("service", &router.service)]
}

fn histogram(family: &mut Family<'_>, [name, service]: [Label<'_>; 2], counts: &Counts) {
    let mut total: u64 = 0;
    let bounds = DURATION_BUCKETS.iter().map(|bound| seconds(*bound).to_string());
    for (bound, count) in bounds.chain(["+Inf".to_string()]).zip(counts.durations) {
        total = total.saturating_add(count);
        family.add_with_suffix("_bucket", &[name, service, ("le", &bound)], total);
    }
    family.add_with_suffix("_sum", &[name, service], seconds(counts.microseconds));
    family.add_with_suffix("_count", &[name, service], total);
}
