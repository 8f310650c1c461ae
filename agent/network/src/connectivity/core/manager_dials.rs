//! Decides how often a node tests its TCP connections to the managers, and after how many failures it reports
//! a fault.

use std::collections::BTreeMap;
use std::time::Duration;

/// A fault is reported after this many failed connections in a row. A single failure may just mean that the
/// manager is restarting.
const FAILURE_THRESHOLD: u32 = 2;
const RETRY_DELAY: Duration = Duration::from_secs(3);
const UNREACHABLE_INTERVAL: Duration = Duration::from_secs(30);
const REACHABLE_INTERVAL: Duration = Duration::from_secs(600);

/// The connection attempts to each manager, by the manager's `host:port`.
#[derive(Debug, Default)]
pub struct ManagerDials(BTreeMap<String, Dial>);

#[derive(Debug)]
struct Dial {
    due: Duration,
    failures: u32,
    error: String,
}

impl ManagerDials {
    pub fn set_managers(&mut self, managers: &[String], now: Duration) {
        self.0.retain(|address, _| managers.contains(address));
        for address in managers {
            self.0.entry(address.clone()).or_insert(Dial {
                due: now,
                failures: 0,
                error: String::new(),
            });
        }
    }

    /// Returns the addresses of the managers whose connection test is due.
    pub fn poll(&mut self, now: Duration) -> Vec<String> {
        let due = self.0.iter_mut().filter(|(_, dial)| dial.due <= now);
        due.map(|(address, dial)| {
            dial.due = now + REACHABLE_INTERVAL;
            address.clone()
        })
        .collect()
    }

    /// Records the result of an attempt. `error` is empty if the attempt succeeded.
    pub fn record_result(&mut self, address: &str, error: String, now: Duration) {
        let Some(dial) = self.0.get_mut(address) else {
            return;
        };
        dial.failures = if error.is_empty() { 0 } else { dial.failures + 1 };
        dial.due = now
            + match dial.failures {
                0 => REACHABLE_INTERVAL,
                failures if failures < FAILURE_THRESHOLD => RETRY_DELAY,
                _ => UNREACHABLE_INTERVAL,
            };
        dial.error = error;
    }

    pub fn next_due(&self) -> Option<Duration> {
        self.0.values().map(|dial| dial.due).min()
    }

    /// Returns the address and last error of each manager that was unreachable several times in a row.
    pub fn failed(&self) -> impl Iterator<Item = (&str, &str)> {
        let failed = self
            .0
            .iter()
            .filter(|(_, dial)| dial.failures >= FAILURE_THRESHOLD);
        failed.map(|(address, dial)| (address.as_str(), dial.error.as_str()))
    }
}
