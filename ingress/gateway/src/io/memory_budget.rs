//! The memory budget for all connections and requests. Each connection or request has an account
//! ([`MemoryAccount`]), and reserves the memory that it currently needs ([`Reservation`]). New clients are
//! never refused or delayed. When the total exceeds the budget, some accounts are evicted
//! ([`eviction::evict`]).

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skep_common::limiter::Source;
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::warn;

use crate::core::eviction::{self, Consumer};

const SHARDS: usize = 64;
/// Each eviction frees an extra 1/`HEADROOM_DIVISOR` of the budget. This makes evictions less frequent, which
/// matters because each eviction scans all accounts.
const HEADROOM_DIVISOR: u64 = 32;
/// The minimum time between two warnings in the log.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

type Accounts = HashMap<u64, Weak<MemoryAccount>>;

pub struct MemoryBudget {
    /// The size of the budget, in bytes.
    pub size: u64,
    used: AtomicU64,
    created_at: Instant,
    next_id: AtomicU64,
    accounts: [Mutex<Accounts>; SHARDS],
    /// This lock is held during eviction. It stores the time of the last warning.
    evicting: Mutex<Option<Instant>>,
}

/// The memory account of a connection, or of an HTTP/2 request.
pub struct MemoryAccount {
    budget: Arc<MemoryBudget>,
    id: u64,
    client: Source,
    /// The client of the current request, if a trusted proxy has forwarded that request.
    forwarded_for: Mutex<Option<IpAddr>>,
    /// The sum of the account's reservations. `None` once the account has been evicted and no longer counts.
    bytes: Mutex<Option<u64>>,
    /// The time of the last progress, in microseconds after [`MemoryBudget::created_at`].
    last_progress: AtomicU64,
    /// The connection's account, if this account belongs to a request.
    connection: Option<Arc<MemoryAccount>>,
    /// The number of open HTTP/2 requests, if this account belongs to a connection.
    requests: AtomicU32,
    evicted: Notify,
}

/// Memory that is reserved in an account. Dropping this value releases it.
pub struct Reservation {
    account: Arc<MemoryAccount>,
    pub bytes: u64,
}

impl MemoryBudget {
    pub fn new(size: u64) -> Arc<MemoryBudget> {
        Arc::new(MemoryBudget {
            size,
            used: AtomicU64::new(0),
            created_at: Instant::now(),
            next_id: AtomicU64::new(0),
            accounts: std::array::from_fn(|_| Mutex::default()),
            evicting: Mutex::default(),
        })
    }

    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Opens an account for a connection.
    pub fn open_account(self: &Arc<Self>, client: Source) -> Arc<MemoryAccount> {
        self.add(client, None)
    }

    fn add(self: &Arc<Self>, client: Source, connection: Option<Arc<MemoryAccount>>) -> Arc<MemoryAccount> {
        let account = Arc::new(MemoryAccount {
            budget: self.clone(),
            id: self.next_id.fetch_add(1, Ordering::Relaxed),
            client,
            forwarded_for: Mutex::default(),
            bytes: Mutex::new(Some(0)),
            last_progress: AtomicU64::new(self.now()),
            connection,
            requests: AtomicU32::new(0),
            evicted: Notify::new(),
        });
        self.shard(account.id)
            .insert(account.id, Arc::downgrade(&account));
        account
    }

    /// Evicts the accounts whose current request was forwarded for a client that matches `predicate`.
    pub fn evict_forwarded(&self, predicate: impl Fn(IpAddr) -> bool) {
        for account in self.all_accounts() {
            // Hold the lock during the eviction. Otherwise, a trusted proxy could begin a request for another
            // client on the same connection, and that request would be evicted.
            let client = account.forwarded_for.lock();
            if client.is_some_and(&predicate) {
                account.evict();
            }
        }
    }

    fn all_accounts(&self) -> Vec<Arc<MemoryAccount>> {
        // Collect the accounts first, and let the caller drop them. Dropping an account locks its shard,
        // which would deadlock inside this loop.
        let mut accounts = Vec::new();
        for shard in &self.accounts {
            accounts.extend(shard.lock().values().filter_map(Weak::upgrade));
        }
        accounts
    }

    fn reclaim(&self) {
        let mut warned = self.evicting.lock();
        if self.used() <= self.size {
            return;
        }
        let mut accounts = self.all_accounts();
        accounts.retain(|account| !account.is_evicted());
        let now = self.now();
        let consumers: Vec<Consumer> = accounts.iter().map(|account| account.usage(now)).collect();
        let evicted = eviction::evict(&consumers, self.size - self.size / HEADROOM_DIVISOR);
        for at in &evicted {
            accounts[*at].evict();
        }
        if let Some(first) = evicted.first()
            && warned.is_none_or(|warned| warned.elapsed() > WARN_INTERVAL)
        {
            *warned = Some(Instant::now());
            warn!(
                "the gateway is full ({} MiB for clients) and ends the connections and requests that waited longest, now those of {}; \
                 unless this is an attack, give the service skep-gateway more memory",
                self.size >> 20,
                consumers[*first].client,
            );
        }
    }

    fn shard(&self, id: u64) -> MutexGuard<'_, Accounts> {
        self.accounts[id as usize % SHARDS].lock()
    }

    fn now(&self) -> u64 {
        u64::try_from(self.created_at.elapsed().as_micros()).unwrap_or(u64::MAX)
    }
}

impl MemoryAccount {
    /// Opens an account for an HTTP/2 request on this connection.
    pub fn open_request_account(self: &Arc<Self>) -> Arc<MemoryAccount> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.budget.add(self.client, Some(self.clone()))
    }

    /// Reserves more memory. The call may evict any account, including this one.
    pub fn reserve(self: &Arc<Self>, bytes: u64) -> Reservation {
        if let Some(sum) = self.bytes.lock().as_mut() {
            *sum += bytes;
            self.budget.used.fetch_add(bytes, Ordering::Relaxed);
        }
        if self.budget.used() > self.budget.size {
            self.budget.reclaim();
        }
        let account = self.clone();
        Reservation { account, bytes }
    }

    /// Sets the client for [`MemoryBudget::evict_forwarded`].
    pub fn set_forwarded_for(&self, client: Option<IpAddr>) {
        *self.forwarded_for.lock() = client;
    }

    /// Records progress, which resets the account's idle time.
    pub fn touch(&self) {
        self.last_progress.store(self.budget.now(), Ordering::Relaxed);
    }

    /// Evicts the account. Its owner is woken in [`MemoryAccount::evicted`], and must then drop everything
    /// that it holds.
    pub fn evict(&self) {
        if let Some(bytes) = self.bytes.lock().take() {
            self.budget.used.fetch_sub(bytes, Ordering::Relaxed);
        }
        self.evicted.notify_waiters();
    }

    pub fn is_evicted(&self) -> bool {
        self.bytes.lock().is_none()
    }

    pub async fn evicted(&self) {
        let notified = self.evicted.notified();
        if !self.is_evicted() {
            notified.await;
        }
    }

    fn usage(&self, now: u64) -> Consumer {
        // A connection with open requests never counts as idle. Each of its requests has its own idle time.
        let waited = match self.requests.load(Ordering::Relaxed) {
            0 => now.saturating_sub(self.last_progress.load(Ordering::Relaxed)),
            _ => 0,
        };
        Consumer {
            client: self.client,
            bytes: self.bytes.lock().unwrap_or_default(),
            idle_time: Duration::from_micros(waited),
        }
    }
}

impl Drop for MemoryAccount {
    fn drop(&mut self) {
        self.budget.shard(self.id).remove(&self.id);
        if let Some(connection) = &self.connection {
            connection.touch();
            connection.requests.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if let Some(sum) = self.account.bytes.lock().as_mut() {
            *sum -= self.bytes;
            self.account.budget.used.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    const CLIENT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    async fn later(account: Arc<MemoryAccount>) -> (Arc<MemoryAccount>, Reservation) {
        tokio::time::advance(Duration::from_secs(1)).await;
        account.touch();
        let reservation = account.reserve(30);
        (account, reservation)
    }

    #[tokio::test(start_paused = true)]
    async fn evicts_longest_idle_account_without_leaks() {
        let budget = MemoryBudget::new(100);
        let connection = later(budget.open_account(CLIENT.into())).await;
        let busy = later(connection.0.open_request_account()).await;
        let stuck = later(connection.0.open_request_account()).await;
        tokio::time::advance(Duration::from_secs(1)).await;
        busy.0.touch();
        let newcomer = later(budget.open_account(CLIENT.into())).await;
        stuck.0.evicted().await;
        assert!(!connection.0.is_evicted() && !busy.0.is_evicted() && !newcomer.0.is_evicted());
        drop(stuck.0.reserve(1000));
        assert_eq!(budget.used(), 90);
        drop((connection, busy, stuck, newcomer));
        assert_eq!(budget.used(), 0);
        assert!(budget.accounts.iter().all(|shard| shard.lock().is_empty()));
    }
}
