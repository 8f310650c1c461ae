//! Prioritises the calls to the Docker Engine when many are due. Starting a container comes before creating
//! one. The first of a thousand new tasks can thus serve requests before the last one is created.
//! `reconciler.rs` and `inspections.rs` limit the number of concurrent calls, because too many would stall
//! the machine.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, watch};
use tokio_util::task::AbortOnDropHandle;

pub struct CallLimiter {
    permits: Arc<Semaphore>,
    /// A call that takes longer than this continues without its permit, so that hanging calls do not block
    /// all others.
    permit_timeout: Duration,
    /// How many calls wait to start a container.
    starting: watch::Sender<usize>,
    /// Only the create call that holds this lock may request a permit. The other create calls queue behind
    /// it.
    create_queue: Mutex<()>,
}

/// A permit for one call. It is released when dropped, or when its timeout expires.
pub struct CallPermit {
    _expiry_task: AbortOnDropHandle<()>,
}

impl CallLimiter {
    pub fn new(permits: usize, permit_timeout: Duration) -> Self {
        Self {
            permits: Arc::new(Semaphore::new(permits)),
            permit_timeout,
            starting: watch::Sender::new(0),
            create_queue: Mutex::new(()),
        }
    }

    /// Acquires a permit in FIFO order.
    pub async fn acquire(&self) -> CallPermit {
        self.with_timeout(self.permit().await)
    }

    pub async fn acquire_for_start(&self) -> CallPermit {
        let _waiting = WaiterGuard::new(&self.starting);
        self.acquire().await
    }

    pub async fn acquire_for_create(&self) -> CallPermit {
        let _front = self.create_queue.lock().await;
        let mut starting = self.starting.subscribe();
        loop {
            let permit = self.permit().await;
            if *starting.borrow_and_update() == 0 {
                return self.with_timeout(permit);
            }
            drop(permit);
            // This wait cannot fail, because the channel's sender lives as long as `self`.
            let _none = starting.wait_for(|waiting| *waiting == 0).await;
        }
    }

    async fn permit(&self) -> OwnedSemaphorePermit {
        match self.permits.clone().acquire_owned().await {
            Ok(permit) => permit,
            Err(_) => unreachable!("the semaphore is never closed"),
        }
    }

    fn with_timeout(&self, permit: OwnedSemaphorePermit) -> CallPermit {
        let expiry = tokio::time::sleep(self.permit_timeout);
        let expiry_task = tokio::spawn(async move {
            expiry.await;
            drop(permit);
        });
        CallPermit {
            _expiry_task: AbortOnDropHandle::new(expiry_task),
        }
    }
}

/// Increments a counter until it is dropped.
struct WaiterGuard<'a>(&'a watch::Sender<usize>);

impl<'a> WaiterGuard<'a> {
    fn new(count: &'a watch::Sender<usize>) -> Self {
        count.send_modify(|waiting| *waiting += 1);
        Self(count)
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|waiting| *waiting -= 1);
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;
    use tokio::task::yield_now;

    use super::*;

    #[tokio::test]
    async fn starts_have_priority_over_creates() {
        let limiter = Arc::new(CallLimiter::new(1, Duration::from_secs(3600)));
        let held = limiter.acquire_for_create().await;
        let (sender, mut order) = mpsc::unbounded_channel();
        for number in 0..3 {
            let limiter = Arc::clone(&limiter);
            let sender = sender.clone();
            tokio::spawn(async move {
                let _permit = limiter.acquire_for_create().await;
                sender.send(format!("create {number}")).expect("a listener");
            });
            yield_now().await;
        }
        let other = Arc::clone(&limiter);
        tokio::spawn(async move {
            let _permit = other.acquire_for_start().await;
            sender.send("start".to_string()).expect("a listener");
        });
        yield_now().await;
        drop(held);
        let mut seen = Vec::new();
        while let Some(next) = order.recv().await {
            seen.push(next);
        }
        assert_eq!(seen, ["start", "create 0", "create 1", "create 2"]);
    }
}
