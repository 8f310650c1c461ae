//! Caches each node's latest measurements, and keeps the connections to the nodes. Closes connections that
//! stay unused too long.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hyper::client::conn::http1::SendRequest;
use skep_model::{NodeId, NodeUsageStats};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::response::Body;

/// How long an unused connection stays open.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Resource usage by node id. Nodes that did not respond are absent.
pub type UsageByNode = Arc<BTreeMap<NodeId, NodeUsageStats>>;

/// The latest responses with their time of arrival, and the idle connections to the nodes.
#[derive(Default)]
pub struct UsageCache {
    pub(super) last: Mutex<Option<(Instant, UsageByNode)>>,
    idle: Arc<parking_lot::Mutex<ConnectionPool>>,
}

/// Idle connections by node id, each with the time of its last use.
#[derive(Default)]
struct ConnectionPool {
    connections: BTreeMap<NodeId, (Instant, SendRequest<Body>)>,
    /// Whether the task that closes expired connections is running.
    has_reaper: bool,
}

impl UsageCache {
    pub(super) fn take_connection(&self, node_id: &NodeId) -> Option<SendRequest<Body>> {
        let mut idle = self.idle.lock();
        let (_, connection) = idle.connections.remove(node_id)?;
        connection.is_ready().then_some(connection)
    }

    pub(super) fn return_connection(&self, node_id: &NodeId, connection: SendRequest<Body>) {
        let mut idle = self.idle.lock();
        let entry = (Instant::now(), connection);
        idle.connections.insert(node_id.clone(), entry);
        if !idle.has_reaper {
            idle.has_reaper = true;
            tokio::spawn(reap_idle(Arc::clone(&self.idle)));
        }
    }
}

/// Closes expired connections. Returns when none are left.
async fn reap_idle(idle: Arc<parking_lot::Mutex<ConnectionPool>>) {
    loop {
        sleep(IDLE_TIMEOUT / 4).await;
        let mut idle = idle.lock();
        idle.connections
            .retain(|_, (used, connection)| used.elapsed() < IDLE_TIMEOUT && !connection.is_closed());
        if idle.connections.is_empty() {
            idle.has_reaper = false;
            return;
        }
    }
}
