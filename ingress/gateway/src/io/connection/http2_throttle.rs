//! Throttles HTTP/2 connections that send many requests or frames at once. Such a connection must wait for a
//! permit before it is parsed.
//!
//! A request counts against the memory budget only once its async task runs. Without throttling, a thread
//! could first parse the requests of all its connections. That can take a lot of memory: a header of one byte
//! on the wire takes 80 bytes once it is parsed.
//!
//! Small frames, such as pings, cost CPU time instead. Without throttling, one connection could occupy its
//! thread for 100,000 frames in a row.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::sync::{Semaphore, oneshot};
use tokio::task::yield_now;

use crate::core::request_target::http2_frames::FrameStats;

/// The memory for one parsed request, excluding its headers, in bytes.
const REQUEST_COST: usize = 4096;
/// The worst-case memory per header byte on the wire, in bytes.
const HEADER_BYTE_COST: usize = 80;
/// Each frame counts as this many bytes, so that a burst of over 256 frames needs a permit.
const FRAME_COST: usize = 256;
/// The largest burst that needs no permit, in bytes of estimated memory. This much fits into the memory that
/// is already reserved for the connection.
const MAX_UNTHROTTLED_BYTES: usize = 64 * 1024;

#[derive(Debug, Default)]
pub struct Burst {
    /// The estimated memory cost of the frames read since the connection last had to wait.
    bytes: usize,
    permit: Option<oneshot::Receiver<()>>,
}

impl Burst {
    pub fn add(&mut self, stats: FrameStats) {
        self.bytes +=
            stats.requests * REQUEST_COST + stats.bytes * HEADER_BYTE_COST + stats.frames * FRAME_COST;
    }

    /// Resets the size of the current burst of frames. Call this when nothing is left to read. The requests
    /// read so far will reserve their memory before the connection is polled again.
    pub fn end(&mut self) {
        self.bytes = 0;
    }

    /// Returns `Ready` when the buffered frames may be parsed.
    pub fn poll_permit(&mut self, context: &mut Context<'_>, permits: &Arc<Semaphore>) -> Poll<()> {
        if self.bytes > MAX_UNTHROTTLED_BYTES {
            let permit = self.permit.get_or_insert_with(|| acquire_permit(permits.clone()));
            // An error means that the process is shutting down.
            ready!(Pin::new(permit).poll(context)).ok();
            *self = Burst::default();
        }
        Poll::Ready(())
    }
}

/// Acquires a permit in a separate async task, so that a slow client cannot delay the permit's release.
fn acquire_permit(permits: Arc<Semaphore>) -> oneshot::Receiver<()> {
    let (grant_sender, granted) = oneshot::channel();
    tokio::spawn(async move {
        let _permit = permits.acquire().await;
        if grant_sender.send(()).is_ok() {
            // Yield twice: once to let the connection parse its frames, and once to let the new requests
            // reserve their memory.
            yield_now().await;
            yield_now().await;
        }
    });
    granted
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;
    use crate::core::request_target::http2_frames::FrameRewriter;

    #[tokio::test]
    async fn frame_flood_without_requests_is_throttled() {
        let ping = [0, 0, 8, 6, 0, 0, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8];
        let no_permits = Arc::new(Semaphore::new(0));
        for (pings, waits) in [(100, false), (1000, true)] {
            let bytes = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), ping.repeat(pings)].concat();
            let mut burst = Burst::default();
            burst.add(FrameRewriter::default().encode(&bytes, &mut Vec::new()));
            let permit = burst.poll_permit(&mut Context::from_waker(Waker::noop()), &no_permits);
            assert_eq!(permit.is_pending(), waits, "{pings} pings");
        }
    }
}
