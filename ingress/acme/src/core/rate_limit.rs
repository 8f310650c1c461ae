//! Limits how many orders may be sent to the ACME server now, and chooses which orders go first. The swarm
//! has only one ACME account, so each stack gets a share of the account's limits. A stack gets a smaller
//! share if its orders fail.

use std::collections::{BTreeMap, BTreeSet};

use skep_routing::certificate::Names;

use super::domain_sets::DesiredCertificate;
use super::inventory::{IMPORTED, Inventory};

/// The max number of orders within [`BURST_WINDOW_S`].
const BURST_LIMIT: usize = 20;
const BURST_WINDOW_S: i64 = 60;
/// The max number of orders within [`SUSTAINED_WINDOW_S`]. Let's Encrypt allows 300.
const SUSTAINED_LIMIT: usize = 250;
const SUSTAINED_WINDOW_S: i64 = 3 * 3600;
/// For every `ORDERS_PER_RESERVE` orders that a stack sends, the stack must leave one order of
/// [`SUSTAINED_LIMIT`] unused for other stacks. A single stack can thus send at most 200 orders per window.
const ORDERS_PER_RESERVE: usize = 4;
/// For each order that yields no certificate, the order's stack must leave this many orders of
/// [`SUSTAINED_LIMIT`] unused for other stacks. A single stack can thus have at most 84 failed orders per
/// window.
const RESERVE_PER_FAILURE: usize = 2;

/// An order that was sent to the server, whether it was accepted or not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// When the order was sent, in Unix seconds.
    pub at: i64,
    /// The stack whose quota the order counts against.
    pub owner: String,
    pub names: Names,
}

/// An order that could be sent now.
#[derive(Debug)]
pub struct Candidate<'a, T> {
    /// The stacks that need the certificate. See [`DesiredCertificate::owners`].
    pub owners: &'a BTreeSet<String>,
    pub failures: u32,
    /// Whether the order's names already had a certificate.
    pub is_renewal: bool,
    /// Whether the order was admitted earlier, and is already stored with its private key.
    pub is_stored: bool,
    pub value: T,
}

/// The part of [`SUSTAINED_LIMIT`] that one stack has used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Usage {
    /// Orders that have not yielded a certificate so far.
    failed: usize,
    sent: usize,
}

impl Attempt {
    pub fn is_in_window(&self, now: i64) -> bool {
        self.at > now - SUSTAINED_WINDOW_S
    }
}

/// Reconstructs past attempts from the stored state, for a new leader. It finds the last attempt of each
/// order, and one attempt for each certificate.
pub fn recover_attempts(inventory: &Inventory, desired: &[DesiredCertificate]) -> Vec<Attempt> {
    let mut owners: BTreeMap<&String, Option<&String>> = BTreeMap::new();
    for certificate in desired {
        let owner = certificate.owners.first();
        owners.extend(certificate.names.iter().map(|name| (name, owner)));
    }
    let orders = inventory
        .orders
        .iter()
        .map(|order| (order.progress.tried_at, &order.names));
    let certificates = inventory
        .readable()
        .filter(|(stored, _)| stored.acme.as_deref().is_some_and(|acme| acme != IMPORTED))
        .map(|(stored, certificate)| (stored.created_at, &certificate.names));
    let attempts = orders.chain(certificates).map(|(at, names)| Attempt {
        at,
        owner: names
            .iter()
            .find_map(|name| *owners.get(name)?)
            .cloned()
            .unwrap_or_default(),
        names: names.clone(),
    });
    attempts.collect()
}

/// Selects the orders that may be sent now, each with the stack that it counts against. The stack with the
/// lowest usage goes first.
pub fn admit<'a, T>(
    mut waiting: Vec<Candidate<'a, T>>,
    attempts: &[Attempt],
    has_failed: impl Fn(&Attempt) -> bool,
    now: i64,
) -> Vec<(&'a str, T)> {
    let mut used: BTreeMap<&str, Usage> = BTreeMap::new();
    let mut remaining = SUSTAINED_LIMIT;
    let mut burst = BURST_LIMIT;
    for attempt in attempts.iter().filter(|attempt| attempt.is_in_window(now)) {
        let usage = used.entry(&attempt.owner).or_default();
        usage.sent += 1;
        usage.failed += usize::from(has_failed(attempt));
        remaining = remaining.saturating_sub(1);
        burst = burst.saturating_sub(usize::from(attempt.at > now - BURST_WINDOW_S));
    }
    let mut chosen = Vec::new();
    while chosen.len() < burst {
        let has_quota = |usage: &Usage| {
            usage.sent < remaining * ORDERS_PER_RESERVE && usage.failed * RESERVE_PER_FAILURE < remaining
        };
        let ranked = waiting.iter().enumerate().filter_map(|(position, order)| {
            let owners: &'a BTreeSet<String> = order.owners;
            let owners = owners
                .iter()
                .map(|owner| (used.get(owner.as_str()).copied().unwrap_or_default(), owner));
            let (usage, owner) = owners.filter(|(usage, _)| has_quota(usage)).min()?;
            let rank = (usage, order.failures, !order.is_renewal, !order.is_stored);
            Some((rank, position, owner))
        });
        let Some((_, position, owner)) = ranked.min() else {
            break;
        };
        let usage = used.entry(owner).or_default();
        usage.sent += 1;
        // An order counts as failed until it has yielded a certificate.
        usage.failed += 1;
        remaining -= 1;
        chosen.push((owner.as_str(), waiting.remove(position).value));
    }
    chosen
}
