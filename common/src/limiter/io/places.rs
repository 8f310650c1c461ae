//! Limits the number of async tasks. Each task holds a permit, and ends when that permit is evicted. `core/table.rs` chooses which one to evict.

use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::limiter::core::table::{Limits, Table};

/// Hands out permits fairly among clients. Clones share the same permits.
#[derive(Clone, Debug)]
pub struct Places {
    table: Arc<Mutex<Table<CancellationToken>>>,
    began: Instant,
}

/// A permit for one connection or query. Dropping it releases it.
#[derive(Debug)]
pub struct Place {
    places: Places,
    number: u64,
    lost: CancellationToken,
}

impl Places {
    pub fn new(limits: Limits) -> Places {
        Places {
            table: Arc::new(Mutex::new(Table::new(limits))),
            began: Instant::now(),
        }
    }

    /// Acquires a permit without waiting. A rejected client gets a permit that is already evicted.
    pub fn take(&self, client: IpAddr) -> Place {
        let lost = CancellationToken::new();
        let now = self.began.elapsed();
        let (number, given_up) = self.table().enter(client.into(), now, lost.clone());
        if let Some(given_up) = given_up {
            given_up.cancel();
        }
        Place {
            places: self.clone(),
            number,
            lost,
        }
    }

    fn table(&self) -> MutexGuard<'_, Table<CancellationToken>> {
        self.table.lock()
    }
}

impl Place {
    pub fn is_lost(&self) -> bool {
        self.lost.is_cancelled()
    }

    /// Runs `work` to completion, or returns `None` when the permit is evicted. If it is already evicted, `work` does not start.
    pub async fn hold<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.lost.cancelled() => None,
            done = work => Some(done),
        }
    }

    /// Marks the permit as just used, so that the client's idle permits are evicted first.
    pub fn renew(&self) {
        let now = self.places.began.elapsed();
        self.places.table().renew(self.number, now);
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.places.table().leave(self.number);
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn work_ends_with_its_place() {
        let grace = Duration::from_secs(1);
        let places = Places::new(Limits {
            in_all: 1,
            of_one: 1,
            grace,
        });
        let client = IpAddr::from([192, 0, 2, 1]);
        let first = places.take(client);
        let first = tokio::spawn(async move { first.hold(pending::<()>()).await });
        assert_eq!(places.take(client).hold(async {}).await, None);
        tokio::time::sleep(grace).await;
        assert!(!first.is_finished());
        let second = places.take(client);
        assert_eq!(first.await.unwrap(), None);
        assert_eq!(second.hold(async { 7 }).await, Some(7));
        drop(second);
        assert!(!places.take(client).is_lost());
    }
}
