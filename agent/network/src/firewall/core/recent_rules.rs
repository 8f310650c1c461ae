//! Remembers for a while that the host had rules. A reload of the firewall removes its rules for a moment, and must
//! not let clients bypass the new ones.

use std::time::Duration;

/// How long rules still count after a search last found them.
const HOLD_TIME: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub struct RecentRules {
    found_at: Option<Duration>,
}

impl RecentRules {
    pub fn exist(&self) -> bool {
        self.found_at.is_some()
    }

    /// Records a search. `now` is the time since any fixed point.
    pub fn update(&mut self, has_rules: bool, now: Duration) {
        self.found_at = match has_rules {
            true => Some(now),
            false => self.found_at.filter(|at| now < *at + HOLD_TIME),
        };
    }
}
