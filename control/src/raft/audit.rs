//! Hashes the state of each manager, and decides how often. A manager stops if most others have another state: "The state of
//! this manager at entry ... differs from that of most managers". The comparison: `leader/audit.rs`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ring::digest::{SHA256, digest as sha};
use skep_swarm::core::snapshot::encode;
use skep_swarm::model::Timestamp;

use super::group::Group;
use super::propose::member_of;
use crate::rpc::channel::within;
use crate::rpc::wire::{AuditRequest, StateHash};

/// Hashes are taken once in so much of the commands' time, so all members take them at the same entries.
const PERIOD: Timestamp = 60_000_000_000;
/// Hashes that are remembered and told.
const KEPT: usize = 8;
const TELL: Duration = Duration::from_secs(5);

/// Whether a hash is due with a command of that time. `last`: the one before.
pub fn is_due(last: Timestamp, now: Timestamp) -> bool {
    last / PERIOD != now / PERIOD
}

/// The last hashes by index.
#[derive(Default)]
pub struct Hashes(Mutex<BTreeMap<u64, Vec<u8>>>);

impl Hashes {
    pub fn all(&self) -> Vec<StateHash> {
        let kept = self.lock();
        kept.iter()
            .map(|(index, hash)| StateHash {
                index: *index,
                hash: hash.clone(),
            })
            .collect()
    }

    fn keep(&self, index: u64, hash: Vec<u8>) {
        let mut kept = self.lock();
        kept.insert(index, hash);
        if kept.len() > KEPT {
            kept.pop_first();
        }
    }

    /// A panicking holder leaves the map whole.
    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<u64, Vec<u8>>> {
        self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

/// Hashes the states that are due. Where one takes longer than the next is away, some are left out.
pub async fn hash(group: Arc<Group>) {
    let mut due = group.guard().due.clone();
    while due.changed().await.is_ok() {
        let state = due.borrow_and_update().clone();
        let index = state.index;
        let hashed = tokio::task::spawn_blocking(move || sha(&SHA256, &encode(&state)).as_ref().to_vec());
        match hashed.await {
            Ok(hash) => group.guard().hashes.keep(index, hash),
            Err(error) => tracing::error!(%error, "hash the state"),
        }
    }
}

/// Tells the leader the hashes of this member. If the others have another state, this member stops.
pub async fn tell(group: Arc<Group>) {
    loop {
        tokio::time::sleep(TELL).await;
        let hashes = group.guard().hashes.all();
        if group.leads() || hashes.is_empty() {
            continue;
        }
        if let Some(index) = group.ask_leader(hashes).await {
            group.halt(format!(
                "The state of this manager at entry {index} of the swarm's log differs from that of most managers, though all have \
                 applied the same entries. It takes no part any more. For a fresh copy, demote this node and promote it again; if \
                 that happens without a damaged disk or memory, it is a fault of Skep."
            )).await;
            return;
        }
    }
}

impl Group {
    /// The entry at which this member's state is not that of the others. `None` as well while the leader does not answer.
    async fn ask_leader(&self, hashes: Vec<StateHash>) -> Option<u64> {
        let leader = self.leader().borrow().clone()?;
        let mut client = self.peers().control(&member_of(&leader)).ok()?;
        let call = client.audit(within(AuditRequest { hashes }, TELL));
        let reply = tokio::time::timeout(TELL, call).await.ok()?.ok()?;
        reply.into_inner().differs_at
    }
}
