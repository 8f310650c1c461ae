//! Limits how fast nodes can join from one address or with one join token. A burst of nodes can join at once,
//! and further nodes join at a steady rate. Otherwise anybody with a token could fill the swarm with fake
//! nodes. `unauthenticated.rs` limits open connections without a certificate.

use std::collections::BTreeMap;
use std::time::Duration;

use super::unauthenticated::Source;

/// A rate limit: `burst` joins at once, then one more per `interval`.
struct RateLimit {
    burst: u32,
    interval: Duration,
}

const PER_SOURCE: RateLimit = RateLimit {
    burst: 100,
    interval: Duration::from_secs(10),
};
const PER_TOKEN: RateLimit = RateLimit {
    burst: 500,
    interval: Duration::from_millis(500),
};

/// Rate limiter for joins. Each manager counts only the joins that it handles.
#[derive(Debug, Default)]
pub struct JoinLimiter {
    /// The rate limiter's state for each client address: the time at which its joins so far would have
    /// completed at the steady rate (as in GCRA). All callers with a certificate share the key `None`.
    sources: BTreeMap<Option<Source>, Duration>,
    tokens: BTreeMap<String, Duration>,
}

impl JoinLimiter {
    /// Counts a join with a valid token, unless there were too many. `now` is the time since any fixed moment
    /// before the first call.
    ///
    /// # Errors
    /// If there were too many joins, returns the time to wait.
    pub fn try_acquire(
        &mut self,
        source: Option<Source>,
        token: &str,
        now: Duration,
    ) -> Result<(), Duration> {
        self.sources.retain(|_, until| *until > now);
        self.tokens.retain(|_, until| *until > now);
        let source_until = advance(&PER_SOURCE, self.sources.get(&source), now)?;
        let token_until = advance(&PER_TOKEN, self.tokens.get(token), now)?;
        self.sources.insert(source, source_until);
        self.tokens.insert(token.to_string(), token_until);
        Ok(())
    }
}

fn advance(limit: &RateLimit, until: Option<&Duration>, now: Duration) -> Result<Duration, Duration> {
    let until = until.map_or(now, |until| now.max(*until)) + limit.interval;
    match until.checked_sub(now + limit.interval * limit.burst) {
        Some(wait) if !wait.is_zero() => Err(wait),
        _ => Ok(until),
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    fn source(number: u32) -> Option<Source> {
        Some(IpAddr::from(number.to_be_bytes()).into())
    }

    #[test]
    fn allows_burst_and_throttles_persistent_source() {
        let mut joins = JoinLimiter::default();
        let start = Duration::from_secs(1000);
        for _ in 0..100 {
            assert_eq!(joins.try_acquire(source(1), "worker", start), Ok(()));
        }
        assert_eq!(
            joins.try_acquire(source(1), "worker", start),
            Err(PER_SOURCE.interval)
        );
        for n in 2..=401 {
            assert_eq!(joins.try_acquire(source(n), "worker", start), Ok(()));
        }
        assert_eq!(
            joins.try_acquire(source(500), "worker", start),
            Err(PER_TOKEN.interval)
        );
        assert_eq!(joins.try_acquire(source(500), "manager", start), Ok(()));
        let later = start + PER_SOURCE.interval;
        assert_eq!(joins.try_acquire(source(1), "worker", later), Ok(()));
        assert!(joins.try_acquire(source(1), "worker", later).is_err());
    }

    #[test]
    fn attack_of_25_seconds_creates_under_300_nodes() {
        let mut joins = JoinLimiter::default();
        let tries = (0..10_000).map(|n| Duration::from_millis(n * 25 / 10));
        let admitted = tries.filter(|now| joins.try_acquire(source(1), "worker", *now).is_ok());
        assert_eq!(admitted.count(), 102);
    }

    #[test]
    fn expired_entries_are_removed() {
        let mut joins = JoinLimiter::default();
        assert!(joins.try_acquire(source(1), "worker", Duration::ZERO).is_ok());
        assert!(
            joins
                .try_acquire(source(2), "worker", Duration::from_secs(3600))
                .is_ok()
        );
        assert_eq!((joins.sources.len(), joins.tokens.len()), (1, 1));
    }
}
