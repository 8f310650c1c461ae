//! The memory budget for all connections and requests. Each connection or request has an account ([`Place`]), and reserves the memory that it currently needs ([`Load`]). New clients are never refused or delayed. When the total exceeds the budget, some accounts are evicted ([`share::evict`]).

use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skep_common::limiter::Source;
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::warn;

use crate::core::share::{self, Holder};

const SHARDS: usize = 64;
/// Eviction frees an extra fraction of the budget (its size divided by this number), because each round must scan all accounts.
const FREED: u64 = 32;
/// The minimum time between two warnings in the log.
const SILENCE: Duration = Duration::from_secs(60);

type Places = HashMap<u64, Weak<Place>>;

pub struct Room {
    /// The size of the budget, in bytes.
    pub size: u64,
    used: AtomicU64,
    began: Instant,
    next_id: AtomicU64,
    places: [Mutex<Places>; SHARDS],
    /// This lock is held during eviction. It stores the time of the last warning.
    evicting: Mutex<Option<Instant>>,
}

/// The memory account of a connection, or of an HTTP/2 request.
pub struct Place {
    room: Arc<Room>,
    id: u64,
    client: Source,
    /// The sum of the account's reservations. `None` once the account has been evicted and no longer counts.
    bytes: Mutex<Option<u64>>,
    /// The time of the last progress, in microseconds after [`Room::began`].
    progress: AtomicU64,
    /// The connection's account, if this account belongs to a request.
    connection: Option<Arc<Place>>,
    /// The number of open HTTP/2 requests, if this account belongs to a connection.
    requests: AtomicU32,
    lost: Notify,
}

/// Memory that is charged to an account until this value is dropped.
pub struct Load {
    place: Arc<Place>,
    pub bytes: u64,
}

impl Room {
    pub fn new(size: u64) -> Arc<Room> {
        Arc::new(Room {
            size,
            used: AtomicU64::new(0),
            began: Instant::now(),
            next_id: AtomicU64::new(0),
            places: std::array::from_fn(|_| Mutex::default()),
            evicting: Mutex::default(),
        })
    }

    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Opens an account for a connection.
    pub fn place(self: &Arc<Self>, client: Source) -> Arc<Place> {
        self.add(client, None)
    }

    fn add(self: &Arc<Self>, client: Source, connection: Option<Arc<Place>>) -> Arc<Place> {
        let place = Arc::new(Place {
            room: self.clone(),
            id: self.next_id.fetch_add(1, Ordering::Relaxed),
            client,
            bytes: Mutex::new(Some(0)),
            progress: AtomicU64::new(self.now()),
            connection,
            requests: AtomicU32::new(0),
            lost: Notify::new(),
        });
        self.shard(place.id).insert(place.id, Arc::downgrade(&place));
        place
    }

    fn make_room(&self) {
        let mut warned = self.evicting.lock();
        if self.used() <= self.size {
            return;
        }
        // Dropping an account locks its shard, so no account may be dropped while a shard is locked.
        let mut places = Vec::new();
        for shard in &self.places {
            places.extend(shard.lock().values().filter_map(Weak::upgrade));
        }
        places.retain(|place| !place.is_lost());
        let now = self.now();
        let holders: Vec<Holder> = places.iter().map(|place| place.holder(now)).collect();
        let evicted = share::evict(&holders, self.size - self.size / FREED);
        for at in &evicted {
            places[*at].evict();
        }
        if let Some(first) = evicted.first()
            && warned.is_none_or(|warned| warned.elapsed() > SILENCE)
        {
            *warned = Some(Instant::now());
            warn!(
                "the gateway is full ({} MiB for clients) and ends the connections and requests that waited longest, now those of {}; \
                 unless this is an attack, give the service skep-gateway more memory",
                self.size >> 20,
                holders[*first].client,
            );
        }
    }

    fn shard(&self, id: u64) -> MutexGuard<'_, Places> {
        self.places[id as usize % SHARDS].lock()
    }

    fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX)
    }
}

impl Place {
    /// Opens an account for an HTTP/2 request on this connection.
    pub fn request(self: &Arc<Self>) -> Arc<Place> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.room.add(self.client, Some(self.clone()))
    }

    /// Reserves more memory. The call may evict any account, including this one.
    pub fn load(self: &Arc<Self>, bytes: u64) -> Load {
        if let Some(sum) = self.bytes.lock().as_mut() {
            *sum += bytes;
            self.room.used.fetch_add(bytes, Ordering::Relaxed);
        }
        if self.room.used() > self.room.size {
            self.room.make_room();
        }
        let place = self.clone();
        Load { place, bytes }
    }

    /// Records progress, which resets the account's idle time.
    pub fn touch(&self) {
        self.progress.store(self.room.now(), Ordering::Relaxed);
    }

    /// Evicts the account. Its owner is woken in [`Place::lost`], and must then drop everything that it holds.
    pub fn evict(&self) {
        if let Some(bytes) = self.bytes.lock().take() {
            self.room.used.fetch_sub(bytes, Ordering::Relaxed);
        }
        self.lost.notify_waiters();
    }

    pub fn is_lost(&self) -> bool {
        self.bytes.lock().is_none()
    }

    pub async fn lost(&self) {
        let lost = self.lost.notified();
        if !self.is_lost() {
            lost.await;
        }
    }

    fn holder(&self, now: u64) -> Holder {
        // A connection with open requests never counts as idle, although its requests may.
        let waited = match self.requests.load(Ordering::Relaxed) {
            0 => now.saturating_sub(self.progress.load(Ordering::Relaxed)),
            _ => 0,
        };
        Holder {
            client: self.client,
            bytes: self.bytes.lock().unwrap_or_default(),
            waited: Duration::from_micros(waited),
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.room.shard(self.id).remove(&self.id);
        if let Some(connection) = &self.connection {
            connection.touch();
            connection.requests.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        if let Some(sum) = self.place.bytes.lock().as_mut() {
            *sum -= self.bytes;
            self.place.room.used.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    const CLIENT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    async fn later(place: Arc<Place>) -> (Arc<Place>, Load) {
        tokio::time::advance(Duration::from_secs(1)).await;
        place.touch();
        let load = place.load(30);
        (place, load)
    }

    #[tokio::test(start_paused = true)]
    async fn what_waited_longest_gives_way_and_nothing_is_left_behind() {
        let room = Room::new(100);
        let connection = later(room.place(CLIENT.into())).await;
        let busy = later(connection.0.request()).await;
        let stuck = later(connection.0.request()).await;
        tokio::time::advance(Duration::from_secs(1)).await;
        busy.0.touch();
        let newcomer = later(room.place(CLIENT.into())).await;
        stuck.0.lost().await;
        assert!(!connection.0.is_lost() && !busy.0.is_lost() && !newcomer.0.is_lost());
        drop(stuck.0.load(1000));
        assert_eq!(room.used(), 90);
        drop((connection, busy, stuck, newcomer));
        assert_eq!(room.used(), 0);
        assert!(room.places.iter().all(|shard| shard.lock().is_empty()));
    }
}
