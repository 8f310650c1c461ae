//! Inspects the listening sockets of containers in the background, because socket tables can be large.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use skep_common::FileError;
use skep_common::watch_channel::publish;
use skep_host::error_format::chain;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::core::ports::Port;
use crate::io::namespace;

/// How often listening sockets are checked. A server may open its ports long after its container has started.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after a check is this multiple of the check's duration.
const PAUSE_FACTOR: u32 = 20;

/// The containers to inspect, by a name of the caller's choice. Each value has the path of the network
/// namespace, and the ports of interest.
pub type Containers = BTreeMap<String, (PathBuf, BTreeSet<Port>)>;
/// Inspects one of the [`Containers`].
type Probe<T> = fn(&Path, &BTreeSet<Port>) -> Result<T, FileError>;

pub struct ListenerWatch<T> {
    containers: watch::Sender<Containers>,
    results: watch::Receiver<BTreeMap<String, T>>,
    _checker: AbortOnDropHandle<()>,
}

impl<T: Clone + Send + Sync + 'static> ListenerWatch<T> {
    pub fn new(probe: Probe<T>) -> Self {
        let containers = watch::Sender::new(Containers::new());
        let (sender, results) = watch::channel(BTreeMap::new());
        let checker = tokio::spawn(check(probe, containers.subscribe(), sender));
        Self {
            containers,
            results,
            _checker: AbortOnDropHandle::new(checker),
        }
    }

    /// Sets the containers to inspect, and returns their latest results. A new container has none yet.
    pub fn sync(&self, containers: Containers) -> BTreeMap<String, T> {
        let mut results = self.results.borrow().clone();
        results.retain(|name, _| containers.contains_key(name));
        publish(&self.containers, containers);
        results
    }
}

async fn check<T>(
    probe: Probe<T>,
    mut containers: watch::Receiver<Containers>,
    results: watch::Sender<BTreeMap<String, T>>,
) {
    loop {
        let start = Instant::now();
        let current = containers.borrow_and_update().clone();
        let mut found = BTreeMap::new();
        for (name, (namespace, ports)) in current {
            match probe(&namespace, &ports) {
                Ok(result) => {
                    found.insert(name, result);
                }
                Err(_) if !namespace::is_mounted(&namespace) => {}
                Err(error) => {
                    tracing::warn!(name, error = %chain(&error), "cannot list a container's sockets")
                }
            }
        }
        results.send_replace(found);
        sleep((start.elapsed() * PAUSE_FACTOR).min(CHECK_INTERVAL)).await;
        if let Ok(Err(_)) = timeout(CHECK_INTERVAL, containers.changed()).await {
            return;
        }
    }
}
