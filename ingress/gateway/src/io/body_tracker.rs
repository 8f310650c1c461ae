//! Detects a stuck body and reserves memory for it. A body gets stuck in the gateway when the client or the
//! task stops reading.
//!
//! pingora keeps reading until its queues are full, and does not reveal what they hold. So this file tracks
//! each chunk of a body until the chunk is dropped. If a chunk still exists after the sending side has had a
//! chance to run, the queues are filling up. A quiet WebSocket or event stream has no waiting chunks, so it
//! needs little memory.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::Poll;

use bytes::Bytes;
use futures_util::task::AtomicWaker;

use super::memory_budget::{MemoryAccount, Reservation};

/// The maximum memory that a stuck body uses, in bytes. It covers nine 64 KiB chunks in pingora's queues,
/// copies of four of these chunks, and the receive buffer of the socket that the body comes from.
const MAX_BACKLOG: u64 = 1280 * 1024;
/// A chunk of at least this size counts as bulk data. More data probably follows such a chunk, so memory is
/// reserved immediately.
const BULK_CHUNK_SIZE: usize = 16 * 1024;

/// Tracks the body chunks of one connection or HTTP/2 request.
pub struct BodyTracker {
    pub account: Arc<MemoryAccount>,
    /// The number of live [`UnsentGuard`]s.
    unsent: AtomicUsize,
    /// Whether the last chunk had at least [`BULK_CHUNK_SIZE`] bytes.
    is_bulk: AtomicBool,
    /// The memory to reserve, in bytes, while the client or the task is not reading a body.
    backlog: AtomicU64,
    /// This waker is woken when all chunks have been sent.
    waker: AtomicWaker,
}

/// A guard that is held while some bytes wait to be sent.
pub struct UnsentGuard(Arc<BodyTracker>);

struct TrackedChunk {
    bytes: Bytes,
    _unsent: UnsentGuard,
}

impl BodyTracker {
    pub fn new(account: Arc<MemoryAccount>) -> Arc<BodyTracker> {
        Arc::new(BodyTracker {
            account,
            unsent: AtomicUsize::new(0),
            is_bulk: AtomicBool::new(false),
            backlog: AtomicU64::new(MAX_BACKLOG),
            waker: AtomicWaker::new(),
        })
    }

    /// Starts tracking a new request. `size` is the size of its body, if known.
    pub fn begin_request(&self, size: Option<u64>) {
        self.backlog.store(0, Ordering::Relaxed);
        self.expect_body(size);
    }

    /// Prepares to track another body of the same request, such as the response body. `size` is its size, if
    /// known.
    pub fn expect_body(&self, size: Option<u64>) {
        self.account.touch();
        let backlog = size.map_or(MAX_BACKLOG, |size| size.saturating_mul(2).min(MAX_BACKLOG));
        self.backlog.fetch_max(backlog, Ordering::Relaxed);
    }

    /// Wraps the bytes, so that they count as unsent until they are dropped.
    pub fn track(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        self.account.touch();
        self.is_bulk
            .store(bytes.len() >= BULK_CHUNK_SIZE, Ordering::Relaxed);
        let _unsent = self.unsent();
        Bytes::from_owner(TrackedChunk { bytes, _unsent })
    }

    pub fn unsent(self: &Arc<Self>) -> UnsentGuard {
        self.unsent.fetch_add(1, Ordering::Relaxed);
        UnsentGuard(self.clone())
    }

    pub fn is_sent(&self) -> bool {
        self.unsent.load(Ordering::Relaxed) == 0
    }

    /// Waits until all chunks have been sent.
    pub async fn sent(&self) {
        poll_fn(|context| {
            self.waker.register(context.waker());
            if self.is_sent() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    /// Runs the future that proxies the bodies, and reserves memory while a body is stuck. Returns when the
    /// future ends, or when the connection or request is evicted to free memory.
    pub async fn run(&self, mut work: Pin<&mut impl Future>) {
        let mut has_yielded = false;
        let mut backlog = None::<Reservation>;
        let watched = poll_fn(|context| {
            if work.as_mut().poll(context).is_ready() {
                return Poll::Ready(());
            }
            if self.is_sent() {
                (has_yielded, backlog) = (false, None);
            } else if has_yielded || self.is_bulk.load(Ordering::Relaxed) {
                self.waker.register(context.waker());
                let bytes = self.backlog.load(Ordering::Relaxed);
                backlog.take_if(|reservation| reservation.bytes != bytes);
                backlog.get_or_insert_with(|| self.account.reserve(bytes));
            } else {
                // Yield once, so that the chunk can be sent before the body counts as stuck. An HTTP/2
                // connection sends from a separate async task, which is already in the thread's run queue.
                has_yielded = true;
                context.waker().wake_by_ref();
            }
            Poll::Pending
        });
        tokio::select! {
            biased;
            () = self.account.evicted() => {}
            () = watched => {}
        }
    }
}

impl AsRef<[u8]> for TrackedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for UnsentGuard {
    fn drop(&mut self) {
        if self.0.unsent.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.0.waker.wake();
        }
    }
}

impl std::fmt::Debug for UnsentGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Unsent")
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use super::*;
    use crate::io::memory_budget::MemoryBudget;

    #[tokio::test(start_paused = true)]
    async fn reserves_memory_only_while_chunk_is_unsent() {
        let budget = MemoryBudget::new(10 * MAX_BACKLOG);
        let tracker = BodyTracker::new(budget.open_account(std::net::IpAddr::from([192, 0, 2, 1]).into()));
        let settled = async || {
            tokio::time::sleep(Duration::from_secs(1)).await;
            budget.used()
        };
        let work = async {
            tracker.begin_request(Some(0));
            tracker.expect_body(Some(1000));
            assert_eq!(settled().await, 0);
            let part = tracker.track(Bytes::from_static(b"part")).slice(1..);
            assert_eq!(settled().await, 2000);
            tracker.expect_body(None);
            assert_eq!(settled().await, MAX_BACKLOG);
            drop(part);
            assert_eq!(settled().await, 0);
            tracker.account.evict();
            std::future::pending::<()>().await;
        };
        tracker.run(pin!(work)).await;
        assert!(tracker.account.is_evicted());
    }
}
