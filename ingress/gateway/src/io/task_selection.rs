//! Chooses the task for the next request. For each task behind the gateway, tracks the open requests and the
//! refused connections.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use http::HeaderMap;
use pingora_core::protocols::TcpKeepalive;
use pingora_core::upstreams::peer::{ALPN, HttpPeer};
use ring::digest::{SHA256, digest};
use skep_routing::feed::{Backend, Feed};
use skep_routing::table::{Scheme, Target};
use tokio::time::Instant;

use super::upstream_connections::{CONNECT_TIMEOUT, Dialer};
use crate::core::load_balancing;

/// How long a task is avoided after it refused a connection.
const FAILURE_COOLDOWN: Duration = Duration::from_secs(1);
/// The idle timeout for connections to tasks. It is shorter than the idle timeouts of common servers (2 s in
/// gunicorn, 5 s in Node and uvicorn). Otherwise a non-idempotent request could be lost on a connection that
/// the task is just closing; see [`super::upstream_connections`].
const IDLE_TIMEOUT: Duration = Duration::from_millis(1500);
/// The maximum number of streams on one HTTP/2 connection to a task.
const MAX_STREAMS: usize = 100;
/// How many response bytes a task may send before the gateway reads them. This allows 1 Gbit/s at a
/// round-trip time of 2 ms.
const STREAM_WINDOW_SIZE: u32 = 256 * 1024;
/// The size of a socket's buffers if the container has a memory limit, in bytes. The kernel doubles it.
const SOCKET_BUFFER_SIZE: usize = 128 * 1024;

/// The state of all tasks that the gateway can send requests to, by task id.
#[derive(Debug)]
pub struct Tasks {
    by_id: HashMap<String, Arc<Task>>,
    start: Instant,
}

#[derive(Debug)]
pub struct Task {
    pub id: String,
    /// The value of the sticky cookie that names this task. All gateways compute the same value.
    pub cookie: String,
    /// The task's key in pingora's connection pool. It keeps the connections of different tasks apart, even
    /// if a task gets the address of a former task.
    group: u64,
    open_requests: AtomicU32,
    /// When the task's cooldown ends, in milliseconds after [`Tasks::start`].
    cooldown_until: AtomicU64,
}

/// Counts one open request of a task until it is dropped.
#[derive(Debug)]
pub struct ActiveRequest {
    pub task: Arc<Task>,
    /// Whether the response must set the task's sticky cookie.
    pub needs_cookie: bool,
}

impl Default for Tasks {
    fn default() -> Tasks {
        Tasks {
            by_id: HashMap::new(),
            start: Instant::now(),
        }
    }
}

impl Tasks {
    /// Builds the set of tasks from a feed. Tasks that were already in the previous feed keep their counters.
    pub fn new(feed: &Feed, previous: &Tasks) -> Tasks {
        let hasher = RandomState::new();
        let ids = feed.services.iter().flat_map(|service| {
            // With the label `traefik.swarm.lbswarm`, the only backend is the virtual IP. It is tracked under
            // the service's id.
            let vip = service.vip.map(|_| &service.id);
            service.tasks.iter().map(|task| &task.task_id).chain(vip)
        });
        let by_id = ids.map(|id| {
            let existing = previous.by_id.get(id).cloned();
            let task = existing.unwrap_or_else(|| Arc::new(Task::new(id, hasher.hash_one(id))));
            (id.clone(), task)
        });
        Tasks {
            by_id: by_id.collect(),
            start: previous.start,
        }
    }

    /// Chooses a task that is not in `tried`. Returns `None` if no task is left.
    pub fn choose(
        &self,
        target: &Target,
        headers: &HeaderMap,
        tried: &[Arc<Task>],
    ) -> Option<(ActiveRequest, SocketAddr)> {
        let sticky_cookie = target
            .sticky
            .as_ref()
            .and_then(|sticky| load_balancing::cookie(headers, &sticky.name));
        let is_tried = |task: &Arc<Task>| tried.iter().any(|other| Arc::ptr_eq(other, task));
        let task_of = |backend: &Backend| self.by_id.get(&backend.task_id);
        let address = |backend: &Backend| SocketAddr::new(backend.address, target.port);
        if let Some(sticky_cookie) = sticky_cookie {
            let mut all = target
                .backends
                .iter()
                .filter_map(|backend| Some((task_of(backend)?, backend)));
            let found = all.find(|(task, _)| task.cookie == sticky_cookie && !is_tried(task));
            if let Some((task, backend)) = found.filter(|(task, _)| !self.is_cooling_down(task)) {
                return Some((ActiveRequest::new(task.clone(), false), address(backend)));
            }
        }
        let load = |index: usize| {
            let task = target.backends.get(index).and_then(task_of)?;
            (!self.is_cooling_down(task) && !is_tried(task))
                .then(|| task.open_requests.load(Ordering::Relaxed))
        };
        let chosen = load_balancing::choose(target.backends.len(), rand::random(), load)?;
        // If every task is gone, already tried or cooling down, the load balancer picks one anyway. Starting
        // at its pick, take the first task that still exists and was not tried, even if it is cooling down.
        let candidates = target.backends[chosen..].iter().chain(&target.backends[..chosen]);
        let mut candidates = candidates.filter_map(|backend| Some((task_of(backend)?, backend)));
        let (task, backend) = candidates.find(|(task, _)| !is_tried(task))?;
        Some((
            ActiveRequest::new(task.clone(), target.sticky.is_some()),
            address(backend),
        ))
    }

    /// Whether there is a task that was not tried.
    pub fn has_untried(&self, target: &Target, tried: &[Arc<Task>]) -> bool {
        let mut tasks = target
            .backends
            .iter()
            .filter_map(|backend| self.by_id.get(&backend.task_id));
        tasks.any(|task| !tried.iter().any(|other| Arc::ptr_eq(other, task)))
    }

    /// Starts a cooldown of [`FAILURE_COOLDOWN`] for a task that refused a connection. The task is avoided,
    /// unless all other tasks are cooling down too. Returns false if the task was already cooling down.
    pub fn start_cooldown(&self, task: &Task) -> bool {
        let is_new = !self.is_cooling_down(task);
        let ends = (self.start.elapsed() + FAILURE_COOLDOWN).as_millis();
        task.cooldown_until
            .store(u64::try_from(ends).unwrap_or(u64::MAX), Ordering::Relaxed);
        is_new
    }

    fn is_cooling_down(&self, task: &Task) -> bool {
        let ends = task.cooldown_until.load(Ordering::Relaxed);
        // The clock is read only for tasks that have refused a connection before.
        ends != 0 && self.start.elapsed().as_millis() < u128::from(ends)
    }
}

impl Task {
    fn new(id: &str, group: u64) -> Task {
        let hash = digest(&SHA256, id.as_bytes());
        Task {
            id: id.to_owned(),
            cookie: hex::encode(&hash.as_ref()[..8]),
            group,
            open_requests: AtomicU32::new(0),
            cooldown_until: AtomicU64::new(0),
        }
    }
}

impl ActiveRequest {
    fn new(task: Arc<Task>, needs_cookie: bool) -> ActiveRequest {
        task.open_requests.fetch_add(1, Ordering::Relaxed);
        ActiveRequest { task, needs_cookie }
    }

    /// Builds pingora's options for connecting to the task. `is_upgrade` forces HTTP/1, which a protocol
    /// upgrade (WebSocket) requires. `has_memory_limit` fixes the size of the receive buffer, which the
    /// kernel would otherwise grow to several megabytes.
    pub fn peer(
        &self,
        address: SocketAddr,
        scheme: Scheme,
        is_upgrade: bool,
        has_memory_limit: bool,
    ) -> Box<HttpPeer> {
        let is_tls = scheme == Scheme::Https;
        // pingora needs a server name for TLS. Use the IP address, so that no SNI is sent to the task.
        let name = if is_tls {
            address.ip().to_string()
        } else {
            String::new()
        };
        let mut peer = HttpPeer::new(address, is_tls, name);
        peer.group_key = self.task.group;
        let options = &mut peer.options;
        options.connection_timeout = Some(CONNECT_TIMEOUT);
        options.total_connection_timeout = Some(CONNECT_TIMEOUT * 2);
        options.idle_timeout = Some(IDLE_TIMEOUT);
        options.tcp_recv_buf = has_memory_limit.then_some(SOCKET_BUFFER_SIZE);
        if scheme == Scheme::Http {
            options.custom_l4 = Some(Arc::new(Dialer {
                buffer_size: options.tcp_recv_buf,
            }));
        }
        options.verify_cert = false;
        options.verify_hostname = false;
        options.max_h2_streams = MAX_STREAMS;
        // Many clients share one HTTP/2 connection to a task. Make the connection's window large enough that
        // clients who read nothing cannot use it up.
        options.h2_stream_window_size = Some(STREAM_WINDOW_SIZE);
        options.h2_connection_window_size = Some(2 * STREAM_WINDOW_SIZE * MAX_STREAMS as u32);
        options.alpn = match scheme {
            Scheme::H2c => ALPN::H2,
            Scheme::Https if !is_upgrade => ALPN::H2H1,
            Scheme::Http | Scheme::Https => ALPN::H1,
        };
        // Without TCP keepalive, clients would wait forever if the task's node fails silently.
        options.tcp_keepalive = Some(TcpKeepalive {
            idle: Duration::from_secs(15),
            interval: Duration::from_secs(5),
            count: 3,
            // `TCP_USER_TIMEOUT` also aborts an upload that a live task does not read. The timeout is
            // therefore set higher than the 30 s that the keepalive probes above take.
            user_timeout: Duration::from_secs(120),
        });
        Box::new(peer)
    }
}

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        self.task.open_requests.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests;
