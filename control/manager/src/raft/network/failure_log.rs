//! Limits the warnings about failed Raft requests. openraft retries five times a second and warns each time,
//! so the default log filter hides its warnings.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The min time between two warnings about one member.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The times of the recent warnings, by Raft id.
#[derive(Default)]
pub struct FailureLog(Mutex<BTreeMap<u64, Instant>>);

impl FailureLog {
    /// Records a failed request to a member. Returns whether a warning is due.
    pub fn record(&self, raft_id: u64) -> bool {
        let mut warned = self.0.lock();
        warned.retain(|_, at| at.elapsed() < WARNING_INTERVAL);
        let is_due = !warned.contains_key(&raft_id);
        warned.entry(raft_id).or_insert_with(Instant::now);
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_member_gets_one_warning_in_an_interval() {
        let log = FailureLog::default();
        assert!(log.record(1));
        tokio::time::sleep(WARNING_INTERVAL / 2).await;
        assert_eq!((log.record(1), log.record(2)), (false, true));
        tokio::time::sleep(WARNING_INTERVAL / 2).await;
        assert_eq!((log.record(1), log.record(2)), (true, false));
    }
}
