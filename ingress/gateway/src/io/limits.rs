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

/// The fewest bytes that a client must read within [`Times::stall`].
pub const LEAST_TAKEN: usize = 16 * 1024;
/// The largest head of a request, in bytes.
pub const HEAD_SIZE: usize = 64 * 1024;
/// The most headers of an HTTP/2 request, the same as pingora's limit for HTTP/1. All cookies count as one header.
pub const HEADERS: usize = 256;
/// Requests that an HTTP/2 connection may have open at once.
pub const STREAMS: u32 = 100;
/// How many requests an HTTP/2 connection may cancel at once, plus one for each [`CANCELLED_EVERY`], before it is closed (rapid reset,
/// CVE-2023-44487). A browser cancels hundreds when its user scrolls through photos or a map.
pub const CANCELLED: u32 = 1000;
pub const CANCELLED_EVERY: Duration = Duration::from_millis(20);

/// Memory that is planned for a connection, in bytes: the state of TLS, and what the kernel has not sent yet. Its file descriptor
/// is planned by the same amount.
pub const CONNECTION: u64 = 64 * 1024;
/// Memory that is planned for an open request: its head, pingora's buffers, and the connection to the task with its two file
/// descriptors. A body that is stuck takes more, see [`super::transit`].
pub const REQUEST: u64 = 256 * 1024;
/// The smallest room in which a page can still load.
const LEAST_ROOM: u64 = 16 << 20;
/// File descriptors that are kept for files, idle connections to tasks and so on.
const RESERVED_FILES: u64 = 512;
/// How many HTTP/2 connections at a time may have a burst of requests parsed.
const BURSTS: usize = 4;
const SHARDS: usize = 64;

/// How long a client may take.
#[derive(Clone, Copy, Debug)]
pub struct Times {
    /// For the TLS handshake.
    pub handshake: Duration,
    /// For the head of a request, in total: from its first byte on, and for the first request from the start of the connection.
    pub head: Duration,
    /// Between two requests of a connection.
    pub idle: Duration,
    /// Replaces `idle` while half of the memory for clients is taken.
    pub idle_in_crowd: Duration,
    /// Replaces `idle` while the gateway closes.
    pub last_call: Duration,
    /// For any progress in reading an answer or sending a request's body.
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
    /// The container has a memory limit. The kernel's buffers of sockets count against that limit, so they are kept small.
    pub is_confined: bool,
    /// See `connection/burst.rs`.
    pub bursts: Arc<Semaphore>,
    max_of_client: u32,
    open: AtomicUsize,
    /// Tells that `open` became 0.
    empty: Notify,
    clients: [Mutex<HashMap<Source, Arc<Client>>>; SHARDS],
    hasher: RandomState,
}

/// All connections of one address, or of one /64 of IPv6.
#[derive(Default)]
struct Client {
    /// Changed only while the client's shard is locked.
    connections: AtomicU32,
    requests: AtomicU32,
    handshakes: Handshakes,
}

/// The right to a connection, until it is dropped.
pub struct Ticket {
    limits: Arc<Limits>,
    key: Source,
    client: Arc<Client>,
    is_trusted: bool,
    pub place: Arc<Place>,
    _load: Load,
}

/// The right to an HTTP/2 request, until it is dropped.
pub struct Turn(Arc<Client>);

impl Limits {
    /// `memory` is the limit of the container, in bytes. Three quarters of it, or of the machine's memory, are for clients.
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

    /// Admits a connection. `None`: the client has too many. Trusted proxies have no such limit, because many clients share each proxy's
    /// address.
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

    /// How long a client may keep a connection that it does not use.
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

    /// Runs a TLS handshake within the client's share of the processor. Trusted proxies have no such limit.
    pub async fn handshake<F: Future>(&self, handshake: F) -> F::Output {
        match self.is_trusted {
            true => handshake.await,
            false => self.client.handshakes.run(handshake).await,
        }
    }

    /// None: this client has too many HTTP/2 requests open.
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
    // Versions 2 and 1 of control groups. Without a limit, the first says "max" and the second has a huge number.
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

/// How many file descriptors this process can have. Raises the soft limit to the hard one.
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
