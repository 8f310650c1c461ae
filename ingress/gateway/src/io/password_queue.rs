//! The queue for checking passwords. A bcrypt hash takes up to half a second, so each core checks only one
//! password at a time.
//!
//! Each client has at most one check in the shared queue, and its other checks wait in a per-client queue.
//! Clients that recently sent a wrong password share half of the cores. A new client therefore waits for
//! about one check, no matter how many addresses are guessing passwords.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skep_common::limiter::Source;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// How long a check may wait behind other checks of the same client.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a wrong password is remembered.
const FAILURE_TTL: Duration = Duration::from_secs(60);
/// The maximum number of tracked clients. When it is reached, the older half of the clients is forgotten,
/// except for those with a password check in the queue.
const MAX_CLIENTS: usize = 16 * 1024;

pub struct PasswordQueue {
    cores: Arc<Semaphore>,
    /// The semaphore for clients that recently sent a wrong password. They need one of its permits before
    /// they may wait for a core.
    guessing: Arc<Semaphore>,
    clients: Mutex<HashMap<Source, Client>>,
}

struct Client {
    queue: Arc<Semaphore>,
    last_seen: Instant,
    last_failure: Option<Instant>,
}

/// A permit that shows that a password check has reached the front of its client's queue.
pub struct ClientPermit {
    client: Source,
    permit: OwnedSemaphorePermit,
}

/// Allows one password check until it is dropped.
pub struct CheckPermit {
    client: Source,
    _permits: [Option<OwnedSemaphorePermit>; 3],
}

impl PasswordQueue {
    pub fn new(cores: usize) -> PasswordQueue {
        PasswordQueue {
            cores: Arc::new(Semaphore::new(cores)),
            guessing: Arc::new(Semaphore::new((cores / 2).max(1))),
            clients: Mutex::default(),
        }
    }

    /// Waits for the same client's earlier checks. Returns `None` on timeout.
    pub async fn acquire_client_permit(&self, address: IpAddr) -> Option<ClientPermit> {
        let client = Source::from(address);
        let permit = self.client_queue(client).acquire_owned();
        let permit = tokio::time::timeout(QUEUE_TIMEOUT, permit).await.ok()?.ok()?;
        Some(ClientPermit { client, permit })
    }

    /// Waits until a CPU core is available for the password check.
    pub async fn acquire_core(&self, first: ClientPermit) -> CheckPermit {
        let last_failure = self
            .clients()
            .get(&first.client)
            .and_then(|client| client.last_failure);
        // The semaphores are never closed.
        let guessing = match last_failure.is_some_and(|last_failure| last_failure.elapsed() < FAILURE_TTL) {
            true => self.guessing.clone().acquire_owned().await.ok(),
            false => None,
        };
        let core = self.cores.clone().acquire_owned().await.ok();
        CheckPermit {
            client: first.client,
            _permits: [core, guessing, Some(first.permit)],
        }
    }

    /// Ends a check whose password was wrong.
    pub fn record_failure(&self, check: CheckPermit) {
        if let Some(client) = self.clients().get_mut(&check.client) {
            client.last_failure = Some(Instant::now());
        }
    }

    fn client_queue(&self, client: Source) -> Arc<Semaphore> {
        let mut clients = self.clients();
        if clients.len() >= MAX_CLIENTS && !clients.contains_key(&client) {
            let mut seen: Vec<Instant> = clients.values().map(|client| client.last_seen).collect();
            let middle = *seen.select_nth_unstable(clients.len() / 2).1;
            clients.retain(|_, client| client.last_seen > middle || Arc::strong_count(&client.queue) > 1);
        }
        let client = clients.entry(client).or_insert_with(|| Client {
            queue: Arc::new(Semaphore::new(1)),
            last_seen: Instant::now(),
            last_failure: None,
        });
        client.last_seen = Instant::now();
        client.queue.clone()
    }

    fn clients(&self) -> MutexGuard<'_, HashMap<Source, Client>> {
        self.clients.lock()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use tokio::task::JoinSet;

    use super::*;

    const CHECK: Duration = Duration::from_millis(100);

    /// Returns how many wrong passwords are checked while a new client waits, and how many are never checked.
    async fn brute_force(addresses: u8, guesses: u32) -> (u32, usize) {
        let passwords = Arc::new(PasswordQueue::new(1));
        let checked = Arc::new(AtomicU32::new(0));
        let mut all = JoinSet::new();
        for address in (0..guesses).flat_map(|_| 0..addresses) {
            let passwords = passwords.clone();
            let checked = checked.clone();
            all.spawn(async move {
                let first = passwords
                    .acquire_client_permit([192, 0, 2, address].into())
                    .await?;
                let check = passwords.acquire_core(first).await;
                tokio::time::sleep(CHECK).await;
                checked.fetch_add(1, Ordering::Relaxed);
                passwords.record_failure(check);
                Some(())
            });
        }
        tokio::time::sleep(CHECK * u32::from(addresses) + CHECK / 2).await;
        let before = checked.load(Ordering::Relaxed);
        let first = passwords
            .acquire_client_permit([198, 51, 100, 1].into())
            .await
            .unwrap();
        drop(passwords.acquire_core(first).await);
        let checks_during_wait = checked.load(Ordering::Relaxed) - before;
        (
            checks_during_wait,
            all.join_all()
                .await
                .iter()
                .filter(|ended| ended.is_none())
                .count(),
        )
    }

    #[tokio::test(start_paused = true)]
    async fn new_client_waits_for_one_check_during_brute_force() {
        assert_eq!(brute_force(1, 50).await, (1, 0));
        assert_eq!(brute_force(30, 3).await, (1, 0));
        let (checks_during_wait, unchecked) = brute_force(1, 500).await;
        assert!(
            checks_during_wait == 1 && unchecked > 390,
            "{checks_during_wait} {unchecked}"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn clients_are_forgotten_unless_they_wait() {
        let passwords = PasswordQueue::new(1);
        let waiting = IpAddr::from([192, 0, 2, 1]);
        let _first = passwords.acquire_client_permit(waiting).await.unwrap();
        for number in 0..2 * MAX_CLIENTS as u32 {
            passwords.client_queue(IpAddr::from(number.to_be_bytes()).into());
        }
        assert!(passwords.clients().len() <= MAX_CLIENTS);
        assert!(passwords.acquire_client_permit(waiting).await.is_none());
    }
}
