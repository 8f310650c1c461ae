//! Runs at most one pull and one inspection at a time for each image. Defines the timeout for an unresponsive
//! registry, and how long pulls are skipped after a timeout. The timeout is shorter if the node can do without
//! the pull.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use skep_host::error_format::chain;
use tokio::time::Instant;

use super::image_origin::Origin;
use super::{Engine, EngineError};

/// Idle timeout of a pull that the task needs in order to run. It doubles with each retry, because a pull
/// that works can be silent for long: the Engine downloads only three layers at a time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_IDLE_TIMEOUT: Duration = Duration::from_secs(1800);
/// Idle timeout of a pull that only checks for a newer image. An unreachable registry must not delay a
/// restart.
pub const REFRESH_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long checks for a newer image are skipped after a timeout. Otherwise each replica would
/// wait for the timeout.
const REFRESH_BACKOFF: Duration = Duration::from_secs(30);

type Call<T> = BoxFuture<'static, Result<T, Arc<EngineError>>>;

/// The calls in flight, by key.
struct SharedCalls<K, T>(Mutex<HashMap<K, WeakShared<Call<T>>>>);

impl<K: Eq + Hash, T: Clone> SharedCalls<K, T> {
    fn new() -> Self {
        Self(Mutex::default())
    }

    /// Joins the call that has this key, or starts one. A call is cancelled when its last waiter is dropped.
    fn join(&self, key: K, start: impl FnOnce(&K) -> Call<T>) -> Shared<Call<T>> {
        let mut in_flight = self.0.lock();
        in_flight.retain(|_, call| call.upgrade().is_some_and(|call| call.peek().is_none()));
        let joined = in_flight.get(&key).and_then(WeakShared::upgrade);
        joined.unwrap_or_else(|| {
            let call = start(&key).shared();
            in_flight.extend(call.downgrade().map(|weak| (key, weak)));
            call
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Purpose {
    /// The node has no image of that name.
    Missing,
    /// The node has an image of that name, and an update or a new service asks for the newest one.
    Update,
    /// The node has an image of that name, which is good enough.
    Refresh,
}

/// Identifies a pull by its image, its credentials and its purpose.
type Key = (String, Option<String>, Purpose);

pub struct Pulls {
    /// See [`REFRESH_IDLE_TIMEOUT`] and [`REFRESH_BACKOFF`].
    refresh_idle_timeout: Duration,
    refresh_backoff: Duration,
    pulls: SharedCalls<Key, ()>,
    inspections: SharedCalls<String, Option<Origin>>,
    timed_out: Arc<Mutex<HashMap<String, Instant>>>,
    /// The next idle timeout of each missing image whose last pull has timed out.
    idle_timeouts: Arc<Mutex<HashMap<String, Duration>>>,
}

impl Default for Pulls {
    fn default() -> Self {
        Self {
            refresh_idle_timeout: REFRESH_IDLE_TIMEOUT,
            refresh_backoff: REFRESH_BACKOFF,
            pulls: SharedCalls::new(),
            inspections: SharedCalls::new(),
            timed_out: Arc::default(),
            idle_timeouts: Arc::default(),
        }
    }
}

impl Pulls {
    /// Like [`Engine::image_origin`], but joins an inspection that is in flight. With containerd's image store, each
    /// one costs the Engine tens of milliseconds of CPU time.
    ///
    /// # Errors
    /// Returns the inspection's [`EngineError`].
    pub async fn image_origin(
        &self,
        engine: &Engine,
        image: &str,
    ) -> Result<Option<Origin>, Arc<EngineError>> {
        let inspect = |image: &String| {
            let (engine, image) = (engine.clone(), image.clone());
            async move { engine.image_origin(&image).await.map_err(Arc::new) }.boxed()
        };
        self.inspections.join(image.to_string(), inspect).await
    }

    /// Joins the in-flight pull of this image, or starts one. The pull is cancelled when its last waiter is
    /// dropped.
    ///
    /// # Errors
    /// Returns the pull's [`EngineError`]. Layers that were already pulled are kept. A skipped pull fails with
    /// the timeout that caused the skip.
    pub async fn pull(
        &self,
        engine: &Engine,
        image: &str,
        auth: Option<&str>,
        purpose: Purpose,
    ) -> Result<(), Arc<EngineError>> {
        if purpose == Purpose::Refresh && self.is_backing_off(image) {
            tracing::debug!(image, "skipping the pull: the registry timed out recently");
            return Err(Arc::new(EngineError::Timeout {
                operation: "pull",
                object: image.to_string(),
                seconds: self.refresh_idle_timeout.as_secs(),
            }));
        }
        let key = (image.to_string(), auth.map(str::to_string), purpose);
        let start = |key: &Key| self.start(engine.clone(), key.clone());
        self.pulls.join(key, start).await
    }

    fn is_backing_off(&self, image: &str) -> bool {
        let mut timed_out = self.timed_out.lock();
        timed_out.retain(|_, since| since.elapsed() < self.refresh_backoff);
        timed_out.contains_key(image)
    }

    fn start(&self, engine: Engine, (image, auth, purpose): Key) -> Call<()> {
        let timed_out = self.timed_out.clone();
        let next_timeouts = self.idle_timeouts.clone();
        let idle_timeout = match purpose {
            Purpose::Missing => next_timeouts.lock().remove(&image).unwrap_or(IDLE_TIMEOUT),
            Purpose::Update => IDLE_TIMEOUT,
            Purpose::Refresh => self.refresh_idle_timeout,
        };
        async move {
            tracing::info!(%image, ?purpose, "pull");
            let pulled = engine.pull(&image, auth.as_deref(), idle_timeout).await;
            if let Err(error) = &pulled {
                tracing::warn!(%image, ?purpose, error = %chain(error), "pull");
            }
            let has_timed_out = matches!(pulled, Err(EngineError::Timeout { .. }));
            if has_timed_out {
                timed_out.lock().insert(image.clone(), Instant::now());
            }
            if has_timed_out && purpose == Purpose::Missing {
                next_timeouts
                    .lock()
                    .insert(image, MAX_IDLE_TIMEOUT.min(idle_timeout * 2));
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
        let pull = |image| pulls.pull(&engine, image, None, Purpose::Refresh);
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
            assert!(pulls.pull(&engine, "web", None, Purpose::Refresh).await.is_err());
            assert!(pulls.pull(&engine, "web", None, Purpose::Refresh).await.is_err());
            assert_eq!(requests.load(Ordering::Relaxed), total);
        }
    }
}
