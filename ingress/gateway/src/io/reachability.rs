//! Finds the services of which no task accepts connections, for `skep status`.
//!
//! A request that cannot connect only starts the probes. The gateway's own connections decide, so clients
//! cannot cause a report, and a report does not end when the clients give up.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use skep_routing::table::{Router, Table, Target};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::upstream_connections::CONNECT_TIMEOUT;

const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// A service is reported after this many failed probes in a row.
const MAX_FAILURES: u32 = 3;
/// How many tasks of one service are probed at once.
const MAX_CONCURRENT_PROBES: usize = 8;

/// The name of a service, and a port of its tasks. Both come from labels, so clients cannot add keys.
type Key = (String, u16);

#[derive(Debug, Default)]
pub struct Reachability {
    suspects: Mutex<BTreeMap<Key, Suspect>>,
}

#[derive(Debug)]
struct Suspect {
    router: Arc<Router>,
    /// The number of the latest probes that no task accepted.
    failures: u32,
}

impl Reachability {
    /// Starts probing the router's tasks, because one of them did not accept a connection.
    pub fn suspect(&self, router: &Arc<Router>) {
        let key = (router.target.service.clone(), router.target.port);
        self.suspects.lock().entry(key).or_insert_with(|| Suspect {
            router: router.clone(),
            failures: 0,
        });
    }

    /// The services that keep failing their probes, each with the port.
    pub fn unreachable(&self) -> BTreeMap<String, u16> {
        let suspects = self.suspects.lock();
        let failing = suspects
            .iter()
            .filter(|(_, suspect)| suspect.failures >= MAX_FAILURES);
        failing.map(|(key, _)| key.clone()).collect()
    }

    /// Probes each suspect until a task accepts, or its route changes. Never returns.
    pub async fn run<S: AsRef<Table>>(&self, state: impl Fn() -> Arc<S>) {
        loop {
            sleep(PROBE_INTERVAL).await;
            let targets = self.current_targets(S::as_ref(&state()));
            join_all(targets.into_iter().map(|(key, target)| async move {
                let is_reachable = accepts_connections(&target).await;
                self.record(&key, is_reachable);
            }))
            .await;
        }
    }

    /// Returns the targets that have tasks. Forgets the suspects whose router is gone, or has another port.
    fn current_targets(&self, table: &Table) -> Vec<(Key, Arc<Target>)> {
        let mut targets = Vec::new();
        self.suspects.lock().retain(|key, suspect| {
            let Some(target) = table.current_target(&suspect.router) else {
                return false;
            };
            // The next tasks need time to start, and are then probed without a further request.
            if target.backends.is_empty() {
                suspect.failures = 0;
            } else if target.port == key.1 {
                targets.push((key.clone(), target.clone()));
            }
            target.port == key.1
        });
        targets
    }

    fn record(&self, key: &Key, is_reachable: bool) {
        let mut suspects = self.suspects.lock();
        if is_reachable {
            suspects.remove(key);
        } else if let Some(suspect) = suspects.get_mut(key) {
            suspect.failures = suspect.failures.saturating_add(1);
        }
    }
}

/// Whether any task accepts a TCP connection.
async fn accepts_connections(target: &Target) -> bool {
    let backends = target.backends.iter();
    let addresses = Vec::from_iter(backends.map(|backend| SocketAddr::new(backend.address, target.port)));
    let attempts =
        stream::iter(addresses).map(|address| timeout(CONNECT_TIMEOUT, TcpStream::connect(address)));
    let results = attempts.buffer_unordered(MAX_CONCURRENT_PROBES);
    results
        .any(|result| std::future::ready(matches!(result, Ok(Ok(_)))))
        .await
}

#[cfg(test)]
mod tests;
