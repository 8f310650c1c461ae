//! Keeps the aliases while `docker_gwbridge` is being replaced. Without them, an open connection would be
//! masqueraded to a new port, and its peer would reset it. With them, it only pauses.

use std::time::Duration;

use tokio::time::Instant;

/// How long endpoints keep their aliases without a bridge.
const OUTAGE_GRACE: Duration = Duration::from_secs(15);

/// Measures how long the bridge has been missing.
#[derive(Debug, Default)]
pub struct Outage {
    since: Option<Instant>,
}

impl Outage {
    /// Whether the previous entry stays in force.
    pub fn keeps_aliases(&mut self, has_bridge: bool) -> bool {
        let now = Instant::now();
        self.since = (!has_bridge).then(|| self.since.unwrap_or(now));
        self.since.is_some_and(|since| now < since + OUTAGE_GRACE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_outage_has_its_own_grace_period() {
        let mut outage = Outage::default();
        for _ in 0..2 {
            assert!(!outage.keeps_aliases(true));
            for is_kept in [true, true, false, false] {
                assert_eq!(outage.keeps_aliases(false), is_kept);
                tokio::time::advance(OUTAGE_GRACE / 2).await;
            }
        }
    }
}
