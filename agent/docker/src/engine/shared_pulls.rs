//! Runs at most one pull at a time for each image. Defines the timeout for an unresponsive registry, and how
//! long pulls are skipped after a timeout. The timeout is shorter if the node already has the image.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, WeakShared};
use parking_lot::Mutex;
use skep_host::error_format::chain;
use tokio::time::Instant;

use super::{Engine, EngineError};

/// Idle timeout of a pull that the task needs in order to run. It doubles with each retry, because a pull
/// that works can be silent for long: the Engine downloads only three layers at a time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_IDLE_TIMEOUT: Duration = Duration::from_secs(1800);
/// Idle timeout of a pull that only checks for a newer image. An unreachable registry must not delay a
/// restart.
const REFRESH_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long checks for a newer image are skipped after a timeout. Otherwise each replica of an update would
/// wait for the timeout.
const REFRESH_BACKOFF: Duration = Duration::from_secs(30);

type Pull = BoxFuture<'static, Result<(), Arc<EngineError>>>;

/// Identifies a pull: the image, the credentials, and whether the node already has an image of that name.
type Key = (String, Option<String>, bool);

pub struct Pulls {
    /// See [`REFRESH_IDLE_TIMEOUT`] and [`REFRESH_BACKOFF`].
    refresh_idle_timeout: Duration,
    refresh_backoff: Duration,
    in_flight: Mutex<HashMap<Key, WeakShared<Pull>>>,
    timed_out: Arc<Mutex<HashMap<String, Instant>>>,
    /// The idle timeout of the next pull that a task needs.
    idle_timeout: Arc<Mutex<Duration>>,
}

impl Default for Pulls {
    fn default() -> Self {
        Self {
            refresh_idle_timeout: REFRESH_IDLE_TIMEOUT,
            refresh_backoff: REFRESH_BACKOFF,
            in_flight: Mutex::default(),
            timed_out: Arc::default(),
            idle_timeout: Arc::new(Mutex::new(IDLE_TIMEOUT)),
        }
    }
}

impl Pulls {
    /// Joins the in-flight pull of this image, or starts one. The pull is cancelled when its last waiter is
    /// dropped. Set `present` if the node already has the image; the pull then only checks for a newer one.
    ///
    /// # Errors
    /// Returns the pull's [`EngineError`]. Layers that were already pulled are kept.
    pub async fn pull(
        &self,
        engine: &Engine,
        image: &str,
        auth: Option<&str>,
        present: bool,
    ) -> Result<(), Arc<EngineError>> {
        if present && self.is_backing_off(image) {
            tracing::debug!(image, "skipping the pull: the registry timed out recently");
            return Ok(());
        }
        let key = (image.to_string(), auth.map(str::to_string), present);
        let pull = {
            let mut in_flight = self.in_flight.lock();
            in_flight.retain(|_, pull| pull.upgrade().is_some_and(|pull| pull.peek().is_none()));
            let joined = in_flight.get(&key).and_then(WeakShared::upgrade);
            joined.unwrap_or_else(|| {
                let pull = self.start(engine.clone(), key.clone()).shared();
                in_flight.extend(pull.downgrade().map(|weak| (key, weak)));
                pull
            })
        };
        pull.await
    }

    fn is_backing_off(&self, image: &str) -> bool {
        let mut timed_out = self.timed_out.lock();
        timed_out.retain(|_, since| since.elapsed() < self.refresh_backoff);
        timed_out.contains_key(image)
    }

    fn start(&self, engine: Engine, (image, auth, present): Key) -> Pull {
        let timed_out = self.timed_out.clone();
        let next_timeout = self.idle_timeout.clone();
        let idle_timeout = if present {
            self.refresh_idle_timeout
        } else {
            *next_timeout.lock()
        };
        async move {
            tracing::info!(%image, present, "pull");
            let pulled = engine.pull(&image, auth.as_deref(), idle_timeout).await;
            if let Err(error) = &pulled {
                tracing::warn!(%image, present, error = %chain(error), "pull");
            }
            let has_timed_out = matches!(pulled, Err(EngineError::Timeout { .. }));
            if has_timed_out {
                timed_out.lock().insert(image, Instant::now());
            }
            if !present {
                *next_timeout.lock() = match has_timed_out {
                    true => MAX_IDLE_TIMEOUT.min(idle_timeout * 2),
                    false => IDLE_TIMEOUT,
                };
            }
            pulled.map_err(Arc::new)
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::future::join_all;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixListener;

    use super::*;

    const RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";

    /// A fake Engine that counts requests, and responds after `delay`.
    fn engine(directory: &std::path::Path, delay: Duration) -> (Engine, Arc<AtomicUsize>) {
        let path = directory.join("engine.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let count = Arc::new(AtomicUsize::new(0));
        let requests = count.clone();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                requests.fetch_add(1, Ordering::Relaxed);
                tokio::spawn(async move {
                    let mut request = [0; 4096];
                    assert!(stream.read(&mut request).await.unwrap() > 0);
                    tokio::time::sleep(delay).await;
                    // The client may have timed out.
                    stream.write_all(RESPONSE).await.ok();
                });
            }
        });
        (Engine::new(path), count)
    }

    #[skep_sim_kernel::test]
    async fn tasks_of_one_image_share_a_pull() {
        let directory = tempfile::tempdir().unwrap();
        let (engine, requests) = engine(directory.path(), Duration::from_millis(100));
        let pulls = Pulls::default();
        let pull = |image| pulls.pull(&engine, image, None, true);
        let all = join_all(["web", "web", "db", "web", "db"].map(pull)).await;
        assert!(all.iter().all(Result::is_ok), "{all:?}");
        assert_eq!(requests.load(Ordering::Relaxed), 2);
        pull("web").await.unwrap();
        assert_eq!(
            requests.load(Ordering::Relaxed),
            3,
            "the tag may have moved since"
        );
    }

    #[skep_sim_kernel::test]
    async fn unresponsive_registry_causes_backoff() {
        let directory = tempfile::tempdir().unwrap();
        let (engine, requests) = engine(directory.path(), IDLE_TIMEOUT);
        for (backoff, total) in [(Duration::MAX, 1), (Duration::ZERO, 3)] {
            let pulls = Pulls {
                refresh_idle_timeout: Duration::from_millis(20),
                refresh_backoff: backoff,
                ..Pulls::default()
            };
            assert!(pulls.pull(&engine, "web", None, true).await.is_err());
            assert_eq!(
                pulls.pull(&engine, "web", None, true).await.is_ok(),
                backoff > Duration::ZERO
            );
            assert_eq!(requests.load(Ordering::Relaxed), total);
        }
    }
}
