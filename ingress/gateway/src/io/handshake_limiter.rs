//! Shares CPU time fairly among the TLS handshakes of different clients. Each handshake costs a key exchange
//! and a signature. Without this limiter, a new client would wait behind all the handshakes of one greedy
//! client.

use std::future::poll_fn;
use std::num::NonZero;
use std::pin::pin;
use std::sync::LazyLock;
use std::task::Poll;

use tokio::sync::Semaphore;
use tokio::task::yield_now;

static THREADS: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, NonZero::get));

/// Limits how many TLS handshakes of one client can be runnable at a time. The limit is the gateway's number
/// of threads.
pub struct HandshakeLimiter(Semaphore);

impl Default for HandshakeLimiter {
    fn default() -> HandshakeLimiter {
        HandshakeLimiter(Semaphore::new(*THREADS))
    }
}

impl HandshakeLimiter {
    /// Runs a handshake, acquiring a permit for each poll. A handshake holds no permit while it waits for its
    /// client, so slow clients behind one address do not delay each other.
    pub async fn run<F: Future>(&self, handshake: F) -> F::Output {
        let mut handshake = pin!(handshake);
        loop {
            let permit = self.0.acquire().await;
            // Yield while holding the permit, so that this client's other handshakes queue for it and other
            // clients can run. Without the yield, the permit would be released before any handshake had to
            // wait.
            yield_now().await;
            let step = poll_fn(|context| Poll::Ready(handshake.as_mut().poll(context))).await;
            drop(permit);
            match step {
                Poll::Ready(outcome) => return outcome,
                Poll::Pending => until_woken().await,
            }
        }
    }
}

/// Waits until this async task is polled again, which happens when the handshake's socket wakes it.
async fn until_woken() {
    let mut has_slept = false;
    poll_fn(|_| match std::mem::replace(&mut has_slept, true) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use tokio::task::JoinSet;
    use tokio::time::{Instant, sleep};

    use super::*;

    const ROUND_TRIP: Duration = Duration::from_secs(1);

    /// Begins 1,000 handshakes of one client, whose costly step comes after a round trip.
    fn flood(computed: &Arc<AtomicUsize>) -> JoinSet<usize> {
        let greedy = Arc::new(HandshakeLimiter(Semaphore::new(2)));
        let start_handshake = |_| {
            let greedy = greedy.clone();
            let computed = computed.clone();
            async move { greedy.run(handshake(&computed)).await }
        };
        (0..1000).map(start_handshake).collect()
    }

    /// Returns how many handshakes were computed before this one.
    async fn handshake(computed: &AtomicUsize) -> usize {
        sleep(ROUND_TRIP).await;
        computed.fetch_add(1, Ordering::Relaxed)
    }

    #[tokio::test(start_paused = true)]
    async fn handshake_flood_does_not_delay_other_clients() {
        let computed = Arc::new(AtomicUsize::new(0));
        let _flood = flood(&computed);
        sleep(ROUND_TRIP / 2).await;
        tokio::time::advance(ROUND_TRIP).await;
        let newcomer = tokio::spawn(async move {
            let compute = async { computed.load(Ordering::Relaxed) };
            HandshakeLimiter::default().run(compute).await
        });
        let before = newcomer.await.unwrap();
        assert!(before < 100, "{before} handshakes came first");
    }

    #[tokio::test(start_paused = true)]
    async fn handshakes_of_one_client_run_concurrently() {
        let start = Instant::now();
        assert_eq!(flood(&Arc::default()).join_all().await.len(), 1000);
        assert!(start.elapsed() < 2 * ROUND_TRIP);
    }
}
