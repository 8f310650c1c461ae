//! Limits that protect the gateway from slow or greedy clients. They cover timeouts, the connections and HTTP/2 requests per address,
//! and the total memory for all clients (see [`super::room`]).

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use parking_lot::Mutex;
use skep_common::limiter::Source;
use tokio::sync::{Notify, Semaphore};

use super::handshakes::Handshakes;
use super::room::{Load, Place, Room};

/// The minimum number of bytes that a client must read within [`Times::stall`].
pub const LEAST_TAKEN: usize = 16 * 1024;
/// The maximum size of a request head, in bytes.
pub const HEAD_SIZE: usize = 64 * 1024;
/// The maximum number of headers in an HTTP/2 request. It equals pingora's limit for HTTP/1. All cookies count as one header.
pub const HEADERS: usize = 256;
/// The maximum number of concurrent requests on an HTTP/2 connection.
pub const STREAMS: u32 = 100;
/// How many requests an HTTP/2 connection may cancel in a burst before it is closed (rapid reset, CVE-2023-44487). The allowance refills by one every [`CANCELLED_EVERY`]. A browser cancels hundreds of requests when its user scrolls through photos or a map.
pub const CANCELLED: u32 = 1000;
pub const CANCELLED_EVERY: Duration = Duration::from_millis(20);

/// The bytes reserved per connection, for its TLS state and the kernel's unsent data. The file descriptor limit is converted to bytes at the same rate.
pub const CONNECTION: u64 = 64 * 1024;
/// The bytes reserved per open request. They cover its head, pingora's buffers, and the connection to the task with its two file descriptors. A stalled body needs more; see [`super::transit`].
pub const REQUEST: u64 = 256 * 1024;
/// The smallest memory budget with which a web page can still load.
const LEAST_ROOM: u64 = 16 << 20;
/// The number of file descriptors set aside for other uses, such as files and idle connections to tasks.
const RESERVED_FILES: u64 = 512;
/// How many HTTP/2 connections at a time may have a burst of requests parsed.
const BURSTS: usize = 4;
const SHARDS: usize = 64;

/// The timeouts for clients.
#[derive(Clone, Copy, Debug)]
pub struct Times {
    /// The timeout for the TLS handshake.
    pub handshake: Duration,
    /// The total time allowed for a request head, counted from its first byte. For the first request, it counts from the start of the connection.
    pub head: Duration,
    /// The maximum idle time between two requests on a connection.
    pub idle: Duration,
    /// The idle timeout while more than half of the memory budget is in use.
    pub idle_in_crowd: Duration,
    /// The idle timeout while the gateway shuts down.
    pub last_call: Duration,
    /// How long a client may make no progress in reading a response or sending a request body.
    pub stall: Duration,
}

impl Default for Times {
    fn default() -> Times {
        Times {
            handshake: Duration::from_secs(10),
            head: Duration::from_secs(10),
            idle: Duration::from_secs(60),
            idle_in_crowd: Duration::from_secs(5),
            last_call: Duration::from_secs(3),
            stall: Duration::from_secs(60),
        }
    }
}

pub struct Limits {
    pub times: Times,
    pub room: Arc<Room>,
    /// Whether the container has a memory limit. Socket buffers count against that limit, so they are then kept small.
    pub is_confined: bool,
    /// The permits for parsing HTTP/2 bursts; see `connection/burst.rs`.
    pub bursts: Arc<Semaphore>,
    max_of_client: u32,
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
    handshakes: Handshakes,
}

/// Counts a connection against the limits until it is dropped.
pub struct Ticket {
    limits: Arc<Limits>,
    key: Source,
    client: Arc<Client>,
    is_trusted: bool,
    pub place: Arc<Place>,
    _load: Load,
}

/// Counts an HTTP/2 request against its client's limit until it is dropped.
pub struct Turn(Arc<Client>);

impl Limits {
    /// `memory` is the container's memory limit, in bytes. The budget for clients is three quarters of it, or of the host's memory.
    pub fn new(memory: Option<u64>, max_of_client: u32, times: Times) -> Limits {
        let by_memory = memory.unwrap_or(u64::MAX).min(memory_of_machine()) / 4 * 3;
        let by_files = files().saturating_sub(RESERVED_FILES).saturating_mul(CONNECTION);
        Limits {
            times,
            room: Room::new(by_memory.min(by_files).max(LEAST_ROOM)),
            is_confined: memory.is_some(),
            bursts: Arc::new(Semaphore::new(BURSTS)),
            max_of_client,
            open: AtomicUsize::new(0),
            empty: Notify::new(),
            clients: std::array::from_fn(|_| Mutex::default()),
            hasher: RandomState::new(),
        }
    }

    /// Admits a connection, or returns `None` if the client has too many. Trusted proxies have no such limit, because many clients share each proxy's address.
    pub fn admit(self: &Arc<Self>, peer: IpAddr, is_trusted: bool) -> Option<Ticket> {
        let key = Source::from(peer);
        let client = {
            let mut clients = self.shard(key).lock();
            let client = clients.entry(key).or_default();
            if !is_trusted && client.connections.load(Ordering::Relaxed) >= self.max_of_client {
                return None;
            }
            client.connections.fetch_add(1, Ordering::Relaxed);
            client.clone()
        };
        self.open.fetch_add(1, Ordering::Relaxed);
        let place = self.room.place(key);
        Some(Ticket {
            limits: self.clone(),
            key,
            client,
            is_trusted,
            _load: place.load(CONNECTION),
            place,
        })
    }

    /// Returns the current idle timeout, which depends on memory pressure.
    pub fn idle(&self) -> Duration {
        if self.room.used() > self.room.size / 2 {
            self.times.idle_in_crowd
        } else {
            self.times.idle
        }
    }

    pub fn open(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    /// Waits until no connection is left.
    pub async fn ended(&self) {
        loop {
            let empty = self.empty.notified();
            if self.open() == 0 {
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

impl Ticket {
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    pub fn times(&self) -> &Times {
        &self.limits.times
    }

    /// Runs a TLS handshake within the client's share of CPU time. Trusted proxies have no such limit.
    pub async fn handshake<F: Future>(&self, handshake: F) -> F::Output {
        match self.is_trusted {
            true => handshake.await,
            false => self.client.handshakes.run(handshake).await,
        }
    }

    /// Admits an HTTP/2 request, or returns `None` if this client has too many open.
    pub fn turn(&self) -> Option<Turn> {
        let turn = Turn(self.client.clone());
        let others = turn.0.requests.fetch_add(1, Ordering::Relaxed);
        (self.is_trusted || others < self.limits.max_of_client.max(STREAMS)).then_some(turn)
    }
}

impl Drop for Ticket {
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

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.requests.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The memory limit of this process's container, in bytes.
pub fn memory_limit() -> Option<u64> {
    // These are the files of cgroup v2 and v1. Without a limit, the first contains "max" and the second a huge number.
    let files = [
        "/sys/fs/cgroup/memory.max",
        "/sys/fs/cgroup/memory/memory.limit_in_bytes",
    ];
    let limit = |file| std::fs::read_to_string(file).ok()?.trim().parse::<u64>().ok();
    files
        .into_iter()
        .find_map(limit)
        .filter(|limit| *limit < memory_of_machine())
}

fn memory_of_machine() -> u64 {
    let machine = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let total = machine.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = total.and_then(|line| line.trim().trim_end_matches(" kB").parse::<u64>().ok());
    kib.map_or(1 << 30, |kib| kib * 1024)
}

/// Raises the soft limit on file descriptors to the hard limit, and returns the resulting limit.
fn files() -> u64 {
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
        Arc::new(Limits::new(None, of_client, Times::default()))
    }

    #[test]
    fn one_address_does_not_take_the_place_of_others() {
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
    fn refused_connections_leave_nothing_behind() {
        let limits = limits(1);
        let ticket = limits.admit(IpAddr::from([192, 0, 2, 1]), false);
        assert!(limits.admit(IpAddr::from([192, 0, 2, 1]), false).is_none());
        assert_eq!(limits.open(), 1);
        drop(ticket);
        assert_eq!((limits.open(), limits.room.used()), (0, 0));
        assert!(limits.clients.iter().all(|shard| shard.lock().is_empty()));
    }

    #[test]
    fn requests_end_with_their_turn() {
        let limits = limits(STREAMS);
        let ticket = limits.admit(IpAddr::from([192, 0, 2, 1]), false).unwrap();
        let turns: Vec<_> = (0..STREAMS).map(|_| ticket.turn().unwrap()).collect();
        assert!(ticket.turn().is_none());
        let proxy = limits.admit(IpAddr::from([192, 0, 2, 1]), true).unwrap();
        assert!(proxy.turn().is_some(), "a trusted proxy may have more");
        drop(turns);
        assert!(ticket.turn().is_some());
    }
}
