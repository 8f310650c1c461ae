//! Limits the number of async tasks. Each task holds a permit, and ends when that permit is evicted.
//! `limiter/core/eviction.rs` chooses which one to evict.

use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::core::eviction::{Limits, Table};

/// Hands out permits fairly among clients. Clones share the same permits.
#[derive(Clone, Debug)]
pub struct FairLimiter {
    table: Arc<Mutex<Table<CancellationToken>>>,
    created_at: Instant,
}

/// A permit for one connection or query. It is released on drop.
#[derive(Debug)]
pub struct FairPermit {
    limiter: FairLimiter,
    id: u64,
    evicted: CancellationToken,
}

impl FairLimiter {
    pub fn new(limits: Limits) -> FairLimiter {
        FairLimiter {
            table: Arc::new(Mutex::new(Table::new(limits))),
            created_at: Instant::now(),
        }
    }

    /// Acquires a permit without waiting. A rejected client gets a permit that is already evicted.
    pub fn acquire(&self, client: IpAddr) -> FairPermit {
        let evicted = CancellationToken::new();
        let now = self.created_at.elapsed();
        let (id, victim) = self.table.lock().insert(client.into(), now, evicted.clone());
        if let Some(victim) = victim {
            victim.cancel();
        }
        FairPermit {
            limiter: self.clone(),
            id,
            evicted,
        }
    }
}

impl FairPermit {
    pub fn is_evicted(&self) -> bool {
        self.evicted.is_cancelled()
    }

    /// Runs `work` to completion, or returns `None` when the permit is evicted. If it is already evicted,
    /// `work` does not start.
    pub async fn run_until_evicted<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.evicted.cancelled() => None,
            done = work => Some(done),
        }
    }

    /// Marks the permit as just used, so that the client's idle permits are evicted first.
    pub fn renew(&self) {
        let now = self.limiter.created_at.elapsed();
        self.limiter.table.lock().renew(self.id, now);
    }
}

impl Drop for FairPermit {
    fn drop(&mut self) {
        self.limiter.table.lock().remove(self.id);
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn eviction_cancels_work() {
        let grace = Duration::from_secs(1);
        let limiter = FairLimiter::new(Limits {
            max_total: 1,
            max_per_client: 1,
            grace,
        });
        let client = IpAddr::from([192, 0, 2, 1]);
        let first = limiter.acquire(client);
        let first = tokio::spawn(async move { first.run_until_evicted(pending::<()>()).await });
        assert_eq!(limiter.acquire(client).run_until_evicted(async {}).await, None);
        tokio::time::sleep(grace).await;
        assert!(!first.is_finished());
        let second = limiter.acquire(client);
        assert_eq!(first.await.unwrap(), None);
        assert_eq!(second.run_until_evicted(async { 7 }).await, Some(7));
        drop(second);
        assert!(!limiter.acquire(client).is_evicted());
    }
}
