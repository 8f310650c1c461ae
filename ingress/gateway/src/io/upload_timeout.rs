//! Notices when an HTTP/2 client stops in the middle of a request's body.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Counts the received bytes of a body. Stored in the request's extensions.
#[derive(Clone, Debug, Default)]
pub struct Upload(Arc<Progress>);

#[derive(Debug, Default)]
struct Progress {
    received: AtomicU64,
    is_finished: AtomicBool,
}

impl Upload {
    pub fn add(&self, bytes: usize) {
        self.0.received.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Disables the stall detection, because the body has ended or the task is already responding.
    pub fn end(&self) {
        self.0.is_finished.store(true, Ordering::Relaxed);
    }

    /// Returns once no bytes have arrived for `timeout`.
    pub async fn stalled(&self, timeout: Duration) {
        let mut before = 0;
        loop {
            tokio::time::sleep(timeout).await;
            match self.0.received.load(Ordering::Relaxed) {
                _ if self.0.is_finished.load(Ordering::Relaxed) => pending().await,
                now if now == before => return,
                now => before = now,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn bytes_after_the_end_do_not_restart_the_detection() {
        let limit = Duration::from_secs(1);
        let upload = Upload::default();
        upload.add(1);
        assert!(timeout(limit * 10, upload.stalled(limit)).await.is_ok());
        upload.end();
        upload.add(1);
        assert!(timeout(limit * 10, upload.stalled(limit)).await.is_err());
    }
}
