//! The queue for checking passwords. A bcrypt hash takes up to half a second, so each core checks only one password at a time.
//!
//! Each client has at most one check in the shared queue, and its other checks wait behind that one. Clients that recently sent a wrong password share half of the cores. A new client therefore waits for about one check, however many addresses are guessing passwords.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skep_common::limiter::Source;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// How long a check may wait behind other checks of the same client.
const PATIENCE: Duration = Duration::from_secs(10);
/// How long a wrong password is remembered.
const MEMORY: Duration = Duration::from_secs(60);
/// The maximum number of tracked clients. When it is reached, the older half is evicted, except for clients with a check in the queue.
const CLIENTS: usize = 16 * 1024;

pub struct Passwords {
    cores: Arc<Semaphore>,
    /// A client that recently sent a wrong password needs a permit of this semaphore before it waits for a core.
    guessing: Arc<Semaphore>,
    clients: Mutex<HashMap<Source, Client>>,
}

struct Client {
    turn: Arc<Semaphore>,
    seen: Instant,
    wrong: Option<Instant>,
}

/// Shows that a check has reached the front of its client's queue.
pub struct First {
    client: Source,
    permit: OwnedSemaphorePermit,
}

/// Allows one password check until it is dropped.
pub struct Check {
    client: Source,
    _permits: [Option<OwnedSemaphorePermit>; 3],
}

impl Passwords {
    pub fn new(cores: usize) -> Passwords {
        Passwords {
            cores: Arc::new(Semaphore::new(cores)),
            guessing: Arc::new(Semaphore::new((cores / 2).max(1))),
            clients: Mutex::default(),
        }
    }

    /// Waits for the same client's earlier checks. Returns `None` on timeout.
    pub async fn line_up(&self, address: IpAddr) -> Option<First> {
        let client = Source::from(address);
        let permit = self.turn(client).acquire_owned();
        let permit = tokio::time::timeout(PATIENCE, permit).await.ok()?.ok()?;
        Some(First { client, permit })
    }

    /// Waits for a core.
    pub async fn begin(&self, first: First) -> Check {
        let wrong = self.clients().get(&first.client).and_then(|client| client.wrong);
        // The semaphores are never closed.
        let guessing = match wrong.is_some_and(|wrong| wrong.elapsed() < MEMORY) {
            true => self.guessing.clone().acquire_owned().await.ok(),
            false => None,
        };
        let core = self.cores.clone().acquire_owned().await.ok();
        Check {
            client: first.client,
            _permits: [core, guessing, Some(first.permit)],
        }
    }

    /// Ends a check whose password was wrong.
    pub fn refuse(&self, check: Check) {
        if let Some(client) = self.clients().get_mut(&check.client) {
            client.wrong = Some(Instant::now());
        }
    }

    fn turn(&self, client: Source) -> Arc<Semaphore> {
        let mut clients = self.clients();
        if clients.len() >= CLIENTS && !clients.contains_key(&client) {
            let mut seen: Vec<Instant> = clients.values().map(|client| client.seen).collect();
            let middle = *seen.select_nth_unstable(clients.len() / 2).1;
            clients.retain(|_, client| client.seen > middle || Arc::strong_count(&client.turn) > 1);
        }
        let client = clients.entry(client).or_insert_with(|| Client {
            turn: Arc::new(Semaphore::new(1)),
            seen: Instant::now(),
            wrong: None,
        });
        client.seen = Instant::now();
        client.turn.clone()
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
    async fn guessed(addresses: u8, guesses: u32) -> (u32, usize) {
        let (passwords, checked) = (Arc::new(Passwords::new(1)), Arc::new(AtomicU32::new(0)));
        let mut all = JoinSet::new();
        for address in (0..guesses).flat_map(|_| 0..addresses) {
            let (passwords, checked) = (passwords.clone(), checked.clone());
            all.spawn(async move {
                let first = passwords.line_up([192, 0, 2, address].into()).await?;
                let check = passwords.begin(first).await;
                tokio::time::sleep(CHECK).await;
                checked.fetch_add(1, Ordering::Relaxed);
                passwords.refuse(check);
                Some(())
            });
        }
        tokio::time::sleep(CHECK * u32::from(addresses) + CHECK / 2).await;
        let before = checked.load(Ordering::Relaxed);
        let first = passwords.line_up([198, 51, 100, 1].into()).await.unwrap();
        drop(passwords.begin(first).await);
        let meanwhile = checked.load(Ordering::Relaxed) - before;
        (
            meanwhile,
            all.join_all()
                .await
                .iter()
                .filter(|ended| ended.is_none())
                .count(),
        )
    }

    #[tokio::test(start_paused = true)]
    async fn a_newcomer_waits_for_one_check_however_many_are_guessing() {
        assert_eq!(guessed(1, 50).await, (1, 0));
        assert_eq!(guessed(30, 3).await, (1, 0));
        let (meanwhile, unchecked) = guessed(1, 500).await;
        assert!(meanwhile == 1 && unchecked > 390, "{meanwhile} {unchecked}");
    }

    #[tokio::test(start_paused = true)]
    async fn clients_are_forgotten_unless_they_wait() {
        let passwords = Passwords::new(1);
        let waiting = IpAddr::from([192, 0, 2, 1]);
        let _first = passwords.line_up(waiting).await.unwrap();
        for number in 0..2 * CLIENTS as u32 {
            passwords.turn(IpAddr::from(number.to_be_bytes()).into());
        }
        assert!(passwords.clients().len() <= CLIENTS);
        assert!(passwords.line_up(waiting).await.is_none());
    }
}
