//! Limits that protect the gateway from slow or greedy clients. They cover timeouts, the connections and
//! HTTP/2 requests per address, and the total memory for all clients (see [`super::memory_budget`]).

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::sysinfo::sysinfo;
use parking_lot::Mutex;
use skep_common::limiter::Source;
use tokio::sync::{Notify, Semaphore};

use super::handshake_limiter::HandshakeLimiter;
use super::memory_budget::{MemoryAccount, MemoryBudget, Reservation};

/// The minimum number of bytes that a client must read within [`Timeouts::stall`].
pub const MIN_READ_PROGRESS: usize = 16 * 1024;
/// The maximum size of a request head, in bytes.
pub const MAX_HEAD_SIZE: usize = 64 * 1024;
/// The maximum number of headers in an HTTP/2 request. It equals pingora's limit for HTTP/1. All cookies
/// count as one header.
pub const MAX_HEADERS: usize = 256;
/// The maximum number of concurrent requests on an HTTP/2 connection.
pub const MAX_CONCURRENT_STREAMS: u32 = 100;
/// How many requests an HTTP/2 connection may cancel in a burst before it is closed (rapid reset,
/// CVE-2023-44487). The allowance refills by one every [`CANCEL_REFILL_INTERVAL`]. A browser cancels hundreds
/// of requests when its user scrolls through photos or a map.
pub const MAX_CANCEL_BURST: u32 = 1000;
pub const CANCEL_REFILL_INTERVAL: Duration = Duration::from_millis(20);

/// The bytes reserved per connection, for its TLS state and the kernel's unsent data. The memory budget is
/// capped at this value times the number of available file descriptors.
pub const CONNECTION_MEMORY: u64 = 64 * 1024;
/// The bytes reserved per open request. They cover its head, pingora's buffers, and the connection to the
/// task with its two file descriptors. A stalled body needs more; see [`super::body_tracker`].
pub const REQUEST_MEMORY: u64 = 256 * 1024;
/// The smallest memory budget with which a web page can still load.
const MIN_MEMORY_BUDGET: u64 = 16 << 20;
/// The number of file descriptors reserved for other uses, such as files and idle connections to tasks.
const RESERVED_FDS: u64 = 512;
/// The max number of HTTP/2 connections whose bursts of requests are parsed at the same time.
const MAX_CONCURRENT_BURSTS: usize = 4;
const SHARDS: usize = 64;

/// The timeouts for clients.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// The timeout for the TLS handshake.
    pub handshake: Duration,
    /// The total time allowed for a request head, counted from its first byte. For the first request, it
    /// counts from the start of the connection.
    pub head: Duration,
    /// The maximum idle time between two requests on a connection.
    pub idle: Duration,
    /// The idle timeout while more than half of the memory budget is in use.
    pub idle_under_pressure: Duration,
    /// The idle timeout while the gateway shuts down.
    pub idle_on_shutdown: Duration,
    /// How long a client may make no progress in reading a response or sending a request body.
    pub stall: Duration,
}

impl Default for Timeouts {
    fn default() -> Timeouts {
        Timeouts {
            handshake: Duration::from_secs(10),
            head: Duration::from_secs(10),
            idle: Duration::from_secs(60),
            idle_under_pressure: Duration::from_secs(5),
            idle_on_shutdown: Duration::from_secs(3),
            stall: Duration::from_secs(60),
        }
    }
}

pub struct Limits {
    pub timeouts: Timeouts,
    pub budget: Arc<MemoryBudget>,
    /// Whether the container has a memory limit. Socket buffers count against that limit, so they are then
    /// kept small.
    pub has_memory_limit: bool,
    /// The permits for parsing HTTP/2 bursts; see `connection/http2_throttle.rs`.
    pub bursts: Arc<Semaphore>,
    max_per_client: u32,
    open: AtomicUsize,
    /// Notifies waiters when `open` drops to 0.
    empty: Notify,
    clients: [Mutex<HashMap<Source, Arc<Client>>>; SHARDS],
    hasher: RandomState,
}

/// The usage of one client, which is an IPv4 address or an IPv6 /64.
#[derive(Default)]
struct Client {
    /// The number of open connections. It is changed only while the client's shard is locked.
    connections: AtomicU32,
    requests: AtomicU32,
    handshakes: HandshakeLimiter,
}

/// Counts a connection against the limits until it is dropped.
pub struct ConnectionPermit {
    limits: Arc<Limits>,
    key: Source,
    client: Arc<Client>,
    is_trusted: bool,
    pub account: Arc<MemoryAccount>,
    _reservation: Reservation,
}

/// Counts an HTTP/2 request against its client's limit until it is dropped.
pub struct RequestPermit(Arc<Client>);

impl Limits {
    /// Creates the limits. `memory` is the container's memory limit, in bytes. The budget for clients is
    /// three quarters of that limit, or three quarters of the host's memory if the host has less.
    pub fn new(memory: Option<u64>, max_per_client: u32, timeouts: Timeouts) -> Limits {
        let by_memory = memory.unwrap_or(u64::MAX).min(host_memory()) / 4 * 3;
        let by_files = raise_fd_limit()
            .saturating_sub(RESERVED_FDS)
            .saturating_mul(CONNECTION_MEMORY);
        Limits {
            timeouts,
            budget: MemoryBudget::new(by_memory.min(by_files).max(MIN_MEMORY_BUDGET)),
            has_memory_limit: memory.is_some(),
            bursts: Arc::new(Semaphore::new(MAX_CONCURRENT_BURSTS)),
            max_per_client,
            open: AtomicUsize::new(0),
            empty: Notify::new(),
            clients: std::array::from_fn(|_| Mutex::default()),
            hasher: RandomState::new(),
        }
    }

    /// Admits a connection, or returns `None` if the client has too many. Trusted proxies have no such limit,
    /// because many clients share each proxy's address.
    pub fn admit(self: &Arc<Self>, peer: IpAddr, is_trusted: bool) -> Option<ConnectionPermit> {
        let key = Source::from(peer);
        let client = {
            let mut clients = self.shard(key).lock();
            let client = clients.entry(key).or_default();
            if !is_trusted && client.connections.load(Ordering::Relaxed) >= self.max_per_client {
                return None;
            }
            client.connections.fetch_add(1, Ordering::Relaxed);
            client.clone()
        };
        self.open.fetch_add(1, Ordering::Relaxed);
        let account = self.budget.open_account(key);
        Some(ConnectionPermit {
            limits: self.clone(),
            key,
            client,
            is_trusted,
            _reservation: account.reserve(CONNECTION_MEMORY),
            account,
        })
    }

    /// Returns the current idle timeout, which depends on memory pressure.
    pub fn idle_timeout(&self) -> Duration {
        if self.budget.used() > self.budget.size / 2 {
            self.timeouts.idle_under_pressure
        } else {
            self.timeouts.idle
        }
    }

    pub fn open_connections(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    /// Waits until no connection is left.
    pub async fn wait_until_empty(&self) {
        loop {
            let empty = self.empty.notified();
            if self.open_connections() == 0 {
                return;
            }
            empty.await;
        }
    }

    fn shard(&self, key: Source) -> &Mutex<HashMap<Source, Arc<Client>>> {
        let hash = self.hasher.hash_one(key) % SHARDS as u64;
        &self.clients[hash as usize]
    }
}

impl ConnectionPermit {
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    pub fn timeouts(&self) -> &Timeouts {
        &self.limits.timeouts
    }

    /// Runs a TLS handshake within the client's share of CPU time. Trusted proxies have no such limit.
    pub async fn handshake<F: Future>(&self, handshake: F) -> F::Output {
        match self.is_trusted {
            true => handshake.await,
            false => self.client.handshakes.run(handshake).await,
        }
    }

    /// Admits an HTTP/2 request, or returns `None` if this client has too many open.
    pub fn admit_request(&self) -> Option<RequestPermit> {
        let permit = RequestPermit(self.client.clone());
        let others = permit.0.requests.fetch_add(1, Ordering::Relaxed);
        (self.is_trusted || others < self.limits.max_per_client.max(MAX_CONCURRENT_STREAMS)).then_some(permit)
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        {
            let shard = self.limits.shard(self.key);
            let mut clients = shard.lock();
            if self.client.connections.fetch_sub(1, Ordering::Relaxed) == 1 {
                clients.remove(&self.key);
            }
        }
        if self.limits.open.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.limits.empty.notify_waiters();
        }
    }
}

impl Drop for RequestPermit {
    fn drop(&mut self) {
        self.0.requests.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The memory limit of this process's container, in bytes.
pub fn memory_limit() -> Option<u64> {
    // These are the files of cgroup v2 and v1. Without a limit, the first contains "max" and the second a
    // huge number.
    let files = [
        "/sys/fs/cgroup/memory.max",
        "/sys/fs/cgroup/memory/memory.limit_in_bytes",
    ];
    let limit = |file| std::fs::read_to_string(file).ok()?.trim().parse::<u64>().ok();
    files
        .into_iter()
        .find_map(limit)
        .filter(|limit| *limit < host_memory())
}

fn host_memory() -> u64 {
    sysinfo().map_or(1 << 30, |system| system.ram_total())
}

/// Raises the soft limit on file descriptors to the hard limit, and returns the resulting limit.
fn raise_fd_limit() -> u64 {
    getrlimit(Resource::RLIMIT_NOFILE).map_or(1024, |(soft, hard)| {
        match setrlimit(Resource::RLIMIT_NOFILE, hard, hard) {
            Ok(()) => hard,
            Err(_) => soft,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(of_client: u32) -> Arc<Limits> {
        Arc::new(Limits::new(None, of_client, Timeouts::default()))
    }

    #[test]
    fn limits_connections_per_client() {
        let limits = limits(2);
        let greedy = IpAddr::from([192, 0, 2, 1]);
        let first = limits.admit(greedy, false);
        let _second = limits.admit(greedy, false).unwrap();
        assert!(limits.admit(greedy, false).is_none());
        assert!(limits.admit(IpAddr::from([192, 0, 2, 2]), false).is_some());
        assert!(
            limits.admit(greedy, true).is_some(),
            "a trusted proxy may have more"
        );
        drop(first);
        assert!(limits.admit(greedy, false).is_some());
    }

    #[test]
    fn addresses_of_one_ipv6_network_count_together() {
        let limits = limits(1);
        let _one = limits.admit("2001:db8::1".parse().unwrap(), false).unwrap();
        assert!(limits.admit("2001:db8::ffff:1".parse().unwrap(), false).is_none());
        assert!(limits.admit("2001:db8:0:1::1".parse().unwrap(), false).is_some());
    }

    #[test]
    fn refused_connections_leak_no_state() {
        let limits = limits(1);
        let connection = limits.admit(IpAddr::from([192, 0, 2, 1]), false);
        assert!(limits.admit(IpAddr::from([192, 0, 2, 1]), false).is_none());
        assert_eq!(limits.open_connections(), 1);
        drop(connection);
        assert_eq!((limits.open_connections(), limits.budget.used()), (0, 0));
        assert!(limits.clients.iter().all(|shard| shard.lock().is_empty()));
    }

    #[test]
    fn dropping_permit_frees_request_slot() {
        let limits = limits(MAX_CONCURRENT_STREAMS);
        let connection = limits.admit(IpAddr::from([192, 0, 2, 1]), false).unwrap();
        let permits: Vec<_> = (0..MAX_CONCURRENT_STREAMS)
            .map(|_| connection.admit_request().unwrap())
            .collect();
        assert!(connection.admit_request().is_none());
        let proxy = limits.admit(IpAddr::from([192, 0, 2, 1]), true).unwrap();
        assert!(proxy.admit_request().is_some(), "a trusted proxy may have more");
        drop(permits);
        assert!(connection.admit_request().is_some());
    }
}
