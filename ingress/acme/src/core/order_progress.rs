//! Tracks the progress of a certificate order: its state at the ACME server, its failures, and the time of
//! the next attempt. The progress is stored as a label of the order's secret, so another leader can continue
//! the order.

use serde::{Deserialize, Serialize};
use skep_routing::certificate::Names;

/// Seconds between retries of a failed order. The last value repeats. Let's Encrypt allows five failures per
/// name and hour.
const RETRY_DELAYS: [i64; 6] = [60, 300, 900, 3600, 4 * 3600, 12 * 3600];
/// The longest retry delay that a server may request, in seconds.
const MAX_RETRY_AFTER: i64 = 7 * 24 * 3600;
/// After this many failures, an order for several names is split into smaller orders. By then, validation has
/// been tried on both port 80 and port 443.
const SPLIT_AFTER_FAILURES: u32 = 2;
const MAX_ERROR_CHARS: usize = 1000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// The ACME server's directory URL.
    pub server: String,
    /// The order's URL. Empty unless the order is in flight.
    pub url: String,
    /// The time of the last attempt, in Unix seconds. 0 before the first attempt.
    pub tried_at: i64,
    pub failures: u32,
    /// The server's error message for the last attempt. Empty if it did not fail.
    pub error: String,
    /// The earliest time for the next attempt, in Unix seconds.
    pub next_at: i64,
    /// The names that the server rejected in the last attempt. Empty if the server did not say which names.
    /// `None` if the failure was not about names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused: Option<Names>,
    /// The version of the DNS providers for the order's names, at the time the order was created. `None` if
    /// no name had a provider.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub provider_version: Option<u64>,
}

/// In an error, the output of a user's program follows this text.
pub const PROGRAM_OUTPUT: &str = ", and printed: ";

impl Progress {
    /// The error without the output of a DNS provider's program, which may have its credentials.
    pub fn public_error(&self) -> &str {
        self.error.split(PROGRAM_OUTPUT).next().unwrap_or_default()
    }

    pub fn new(server: &str) -> Progress {
        Progress {
            server: server.to_string(),
            ..Progress::default()
        }
    }

    /// Whether the server has an order that can still be finished.
    pub fn is_in_flight(&self) -> bool {
        !self.url.is_empty()
    }

    pub fn placed(&self, url: &str, now: i64) -> Progress {
        Progress {
            url: url.to_string(),
            tried_at: now,
            ..self.clone()
        }
    }

    /// The progress after the order has failed. `retry_at` is the earliest retry time that the server
    /// requested, in Unix seconds.
    pub fn failed(&self, error: &str, now: i64, retry_at: Option<i64>) -> Progress {
        let delay = RETRY_DELAYS[(self.failures as usize).min(RETRY_DELAYS.len() - 1)];
        let retry_at = retry_at.unwrap_or(0).min(now + MAX_RETRY_AFTER);
        Progress {
            server: self.server.clone(),
            url: String::new(),
            // If the order never got in flight, record the current time, so that it still counts as an
            // attempt.
            tried_at: if self.is_in_flight() { self.tried_at } else { now },
            failures: self.failures.saturating_add(1),
            error: error.chars().take(MAX_ERROR_CHARS).collect(),
            next_at: retry_at.max(now + delay),
            refused: None,
            provider_version: self.provider_version,
        }
    }

    /// Splits a failed order for `names`, so that failing names do not block the others. Each rejected name
    /// gets its own order and keeps its backoff. The remaining names are retried immediately. If the server
    /// did not say which names it rejected, the set is halved. Returns an empty list if the order is not
    /// split.
    pub fn split(&self, names: &Names) -> Vec<(Names, Progress)> {
        let is_due = names.len() > 1 && self.failures >= SPLIT_AFTER_FAILURES && !self.is_in_flight();
        let Some(refused) = self.refused.as_ref().filter(|_| is_due) else {
            return Vec::new();
        };
        // Start the new orders one failure short of `SPLIT_AFTER_FAILURES`, so that their first failure
        // splits them again.
        let retry = Progress {
            failures: SPLIT_AFTER_FAILURES - 1,
            ..Progress::new(&self.server)
        };
        let waiting = Progress {
            tried_at: 0,
            refused: None,
            ..self.clone()
        };
        let (refused, mut rest): (Vec<_>, Vec<_>) =
            names.iter().cloned().partition(|name| refused.contains(name));
        let half = rest.split_off(if refused.is_empty() { rest.len() / 2 } else { 0 });
        let others = [rest, half].into_iter().filter(|names| !names.is_empty());
        let others = others.map(|names| (Names::from_iter(names), retry.clone()));
        let rejected_orders = refused
            .into_iter()
            .map(|name| (Names::from([name]), waiting.clone()));
        rejected_orders.chain(others).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn retry_delay_grows() {
        let mut progress = Progress::new("https://ca").placed("https://ca/order/1", 0);
        let mut now = 0;
        let mut pauses = Vec::new();
        for _ in 0..8 {
            progress = progress.failed("no", now, None);
            pauses.push((progress.next_at - now) / 60);
            now = progress.next_at;
        }
        assert_eq!(pauses, [1, 5, 15, 60, 240, 720, 720, 720]);
        assert!(!progress.is_in_flight());
    }

    proptest! {
        /// A delay that the server requests is honoured, up to a limit.
        #[test]
        fn retry_after_extends_backoff(failures in 0u32..1000, now in 0i64..4_000_000_000, retry_at in any::<i64>()) {
            let before = Progress { failures, ..Progress::default() };
            let own = before.failed("", now, None).next_at;
            let next = before.failed("", now, Some(retry_at)).next_at;
            prop_assert!(next >= own && next <= now + MAX_RETRY_AFTER);
            prop_assert!(next >= retry_at.min(now + MAX_RETRY_AFTER));
        }

        #[test]
        fn progress_round_trips_as_json(url in "\\PC*", error in "\\PC*", failures: u32, next_at: i64) {
            let progress = Progress { url, error, failures, next_at, ..Progress::default() };
            let text = serde_json::to_string(&progress).unwrap();
            prop_assert_eq!(serde_json::from_str::<Progress>(&text).unwrap(), progress);
        }
    }
}
