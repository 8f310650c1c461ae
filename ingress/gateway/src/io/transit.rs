//! Detects a stuck body and reserves memory for it. A body gets stuck in the gateway when the client or the task stops reading.
//!
//! pingora keeps reading until its queues are full, and does not reveal what they hold. So this file tracks each chunk of a body until
//! the chunk is dropped. If a chunk still exists after the sending side has had a chance to run, the queues are filling up. A quiet
//! WebSocket or event stream has no waiting chunks, so it needs little memory.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::Poll;

use bytes::Bytes;
use futures_util::task::AtomicWaker;

use super::room::{Load, Place};

/// The maximum memory that a stuck body uses, in bytes. It covers nine 64 KiB chunks in pingora's queues, copies of four of them, and the receive buffer of the source socket.
const BACKLOG: u64 = 1280 * 1024;
/// A chunk of at least this size is probably followed by more, so memory is reserved immediately.
const BULK: usize = 16 * 1024;

/// Tracks the body chunks of one connection or HTTP/2 request.
pub struct Transit {
    pub place: Arc<Place>,
    /// The number of live [`Unsent`] guards.
    unsent: AtomicUsize,
    /// Whether the last chunk had at least [`BULK`] bytes.
    is_bulk: AtomicBool,
    /// The number of bytes to reserve while a body is stuck.
    backlog: AtomicU64,
    /// This waker is woken when all chunks have been sent.
    waker: AtomicWaker,
}

/// A guard that is held while some bytes wait to be sent.
pub struct Unsent(Arc<Transit>);

struct Part {
    bytes: Bytes,
    _unsent: Unsent,
}

impl Transit {
    pub fn new(place: Arc<Place>) -> Arc<Transit> {
        Arc::new(Transit {
            place,
            unsent: AtomicUsize::new(0),
            is_bulk: AtomicBool::new(false),
            backlog: AtomicU64::new(BACKLOG),
            waker: AtomicWaker::new(),
        })
    }

    /// Starts tracking a new request. `size` is the size of its body, if known.
    pub fn begin(&self, size: Option<u64>) {
        self.backlog.store(0, Ordering::Relaxed);
        self.expect(size);
    }

    /// Announces a further body, such as the response. `size` is its size, if known.
    pub fn expect(&self, size: Option<u64>) {
        self.place.touch();
        let backlog = size.map_or(BACKLOG, |size| size.saturating_mul(2).min(BACKLOG));
        self.backlog.fetch_max(backlog, Ordering::Relaxed);
    }

    /// Wraps the bytes, so that they count as unsent until they are dropped.
    pub fn follow(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        self.place.touch();
        self.is_bulk.store(bytes.len() >= BULK, Ordering::Relaxed);
        let _unsent = self.unsent();
        Bytes::from_owner(Part { bytes, _unsent })
    }

    pub fn unsent(self: &Arc<Self>) -> Unsent {
        self.unsent.fetch_add(1, Ordering::Relaxed);
        Unsent(self.clone())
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

    /// Runs the future that proxies the bodies, and reserves memory while a body is stuck. Returns when the future ends or the account is evicted.
    pub async fn carry(&self, mut work: Pin<&mut impl Future>) {
        let (mut had_turn, mut backlog) = (false, None::<Load>);
        let watched = poll_fn(|context| {
            if work.as_mut().poll(context).is_ready() {
                return Poll::Ready(());
            }
            if self.is_sent() {
                (had_turn, backlog) = (false, None);
            } else if had_turn || self.is_bulk.load(Ordering::Relaxed) {
                self.waker.register(context.waker());
                let bytes = self.backlog.load(Ordering::Relaxed);
                backlog.take_if(|load| load.bytes != bytes);
                backlog.get_or_insert_with(|| self.place.load(bytes));
            } else {
                // Yield once. An HTTP/2 connection sends from a separate async task, which is already ahead in the thread's run queue.
                had_turn = true;
                context.waker().wake_by_ref();
            }
            Poll::Pending
        });
        tokio::select! {
            biased;
            () = self.place.lost() => {}
            () = watched => {}
        }
    }
}

impl AsRef<[u8]> for Part {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        if self.0.unsent.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.0.waker.wake();
        }
    }
}

impl std::fmt::Debug for Unsent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Unsent")
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use super::*;
    use crate::io::room::Room;

    #[tokio::test(start_paused = true)]
    async fn memory_is_planned_only_while_a_part_is_stuck() {
        let room = Room::new(10 * BACKLOG);
        let transit = Transit::new(room.place(std::net::IpAddr::from([192, 0, 2, 1]).into()));
        let settled = async || {
            tokio::time::sleep(Duration::from_secs(1)).await;
            room.used()
        };
        let work = async {
            transit.begin(Some(0));
            transit.expect(Some(1000));
            assert_eq!(settled().await, 0);
            let part = transit.follow(Bytes::from_static(b"part")).slice(1..);
            assert_eq!(settled().await, 2000);
            transit.expect(None);
            assert_eq!(settled().await, BACKLOG);
            drop(part);
            assert_eq!(settled().await, 0);
            transit.place.evict();
            std::future::pending::<()>().await;
        };
        transit.carry(pin!(work)).await;
        assert!(transit.place.is_lost());
    }
}
