//! Notices when an HTTP/2 client stops in the middle of a request's body.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const FINISHED: u64 = u64::MAX;

/// Counts the received bytes of a body. Stored in the request's extensions.
#[derive(Clone, Debug, Default)]
pub struct Upload(Arc<AtomicU64>);

impl Upload {
    pub fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Disables the stall detection, because the body has ended or the task is already responding.
    pub fn end(&self) {
        self.0.store(FINISHED, Ordering::Relaxed);
    }

    /// Returns once no bytes have arrived for `timeout`.
    pub async fn stalled(&self, timeout: Duration) {
        let mut before = 0;
        loop {
            tokio::time::sleep(timeout).await;
            match self.0.load(Ordering::Relaxed) {
                FINISHED => pending().await,
                now if now == before => return,
                now => before = now,
            }
        }
    }
}
