//! Caches each node's latest measurements, and keeps the connections to the nodes. Closes connections that stay unused too long.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hyper::client::conn::http1::SendRequest;
use skep_model::Measure;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::answer::Body;

/// How long an unused connection stays open.
const IDLE: Duration = Duration::from_secs(60);

/// Resource usage by node id. Nodes that did not respond are absent.
pub type All = Arc<BTreeMap<String, Measure>>;

/// The latest responses with their time of arrival, and the idle connections to the nodes.
#[derive(Default)]
pub struct Measures {
    pub(super) last: Mutex<Option<(Instant, All)>>,
    idle: Arc<parking_lot::Mutex<Idle>>,
}

/// Idle connections by node id, each with the time of its last use.
#[derive(Default)]
struct Idle {
    connections: BTreeMap<String, (Instant, SendRequest<Body>)>,
    /// Whether the task that closes expired connections is running.
    is_watched: bool,
}

impl Measures {
    pub(super) fn take(&self, node_id: &str) -> Option<SendRequest<Body>> {
        let mut idle = self.idle.lock();
        let (_, connection) = idle.connections.remove(node_id)?;
        connection.is_ready().then_some(connection)
    }

    pub(super) fn keep(&self, node_id: &str, connection: SendRequest<Body>) {
        let mut idle = self.idle.lock();
        let kept = (Instant::now(), connection);
        idle.connections.insert(node_id.to_string(), kept);
        if !idle.is_watched {
            idle.is_watched = true;
            tokio::spawn(close(Arc::clone(&self.idle)));
        }
    }
}

/// Closes expired connections. Returns when none are left.
async fn close(idle: Arc<parking_lot::Mutex<Idle>>) {
    loop {
        sleep(IDLE / 4).await;
        let mut idle = idle.lock();
        idle.connections
            .retain(|_, (used, connection)| used.elapsed() < IDLE && !connection.is_closed());
        if idle.connections.is_empty() {
            idle.is_watched = false;
            return;
        }
    }
}
