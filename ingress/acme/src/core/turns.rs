//! Limits how many orders may be sent to the ACME server now, and chooses which orders go first. The swarm has only one ACME account,
//! so each stack gets a share of the account's limits. A stack gets a smaller share if its orders fail.

use std::collections::{BTreeMap, BTreeSet};

use super::names::Names;
use super::stock::{IMPORTED, Stock};
use super::wanted::Wish;

/// The short-term limit: a number of orders, and the seconds within which they may be sent.
const BURST: (usize, i64) = (20, 60);
/// The long-term limit: a number of orders, and the seconds within which they may be sent. Let's Encrypt allows 300 in three hours.
const BUDGET: (usize, i64) = (250, 3 * 3600);
/// For every this many orders that a stack sends, it must leave one order of [`BUDGET`] to other stacks. A single stack can thus send 200.
const SENT_FOR_ONE_LEFT: usize = 4;
/// For each order that yields no certificate, a stack must leave this many orders to other stacks. A single stack can thus fail 84 times.
const LEFT_FOR_ONE_FAILED: usize = 2;

/// An order that was sent to the server, whether it was accepted or not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Try {
    /// Unix seconds.
    pub at: i64,
    /// The stack whose quota the order counts against.
    pub owner: String,
    pub names: Names,
}

/// An order that could be sent now.
#[derive(Debug)]
pub struct Waiting<'a, T> {
    /// See [`Wish::owners`].
    pub owners: &'a BTreeSet<String>,
    pub failures: u32,
    /// The order's names already had a certificate.
    pub is_renewal: bool,
    /// The order was chosen earlier, and already has its key.
    pub is_stored: bool,
    pub what: T,
}

/// The part of [`BUDGET`] that one stack has used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Used {
    /// Orders that have not yielded a certificate so far.
    failed: usize,
    sent: usize,
}

impl Try {
    pub fn counts(&self, now: i64) -> bool {
        self.at > now - BUDGET.1
    }
}

/// Reconstructs the attempts that a new leader can still see: the last one of each order, and one for each certificate.
pub fn recalled(stock: &Stock, wanted: &[Wish]) -> Vec<Try> {
    let owners = wanted
        .iter()
        .flat_map(|wish| wish.names.iter().map(|name| (name, wish.owners.first())));
    let owners: BTreeMap<&String, Option<&String>> = owners.collect();
    let orders = stock
        .orders
        .iter()
        .map(|order| (order.progress.tried_at, &order.names));
    let certificates = stock.certificates.iter().filter_map(|stored| {
        stored.acme.as_deref().filter(|acme| *acme != IMPORTED)?;
        Some((stored.created_at, &stored.read.as_deref().ok()?.names))
    });
    let tries = orders.chain(certificates).map(|(at, names)| Try {
        at,
        owner: names
            .iter()
            .find_map(|name| *owners.get(name)?)
            .cloned()
            .unwrap_or_default(),
        names: names.clone(),
    });
    tries.collect()
}

/// Selects the orders that may be sent now, each with the stack that it counts against. The stack with the lowest usage goes first.
pub fn turns<'a, T>(
    mut waiting: Vec<Waiting<'a, T>>,
    tries: &[Try],
    has_failed: impl Fn(&Try) -> bool,
    now: i64,
) -> Vec<(&'a str, T)> {
    let mut used: BTreeMap<&str, Used> = BTreeMap::new();
    let (mut left, mut burst) = (BUDGET.0, BURST.0);
    for tried in tries.iter().filter(|tried| tried.counts(now)) {
        let own = used.entry(&tried.owner).or_default();
        own.sent += 1;
        own.failed += usize::from(has_failed(tried));
        left = left.saturating_sub(1);
        burst = burst.saturating_sub(usize::from(tried.at > now - BURST.1));
    }
    let mut chosen = Vec::new();
    while chosen.len() < burst {
        let has_room =
            |own: &Used| own.sent < left * SENT_FOR_ONE_LEFT && own.failed * LEFT_FOR_ONE_FAILED < left;
        let ranked = waiting.iter().enumerate().filter_map(|(position, order)| {
            let owners: &'a BTreeSet<String> = order.owners;
            let owners = owners
                .iter()
                .map(|owner| (used.get(owner.as_str()).copied().unwrap_or_default(), owner));
            let (own, owner) = owners.filter(|(own, _)| has_room(own)).min()?;
            Some((
                (own, order.failures, !order.is_renewal, !order.is_stored),
                position,
                owner,
            ))
        });
        let Some((_, position, owner)) = ranked.min() else {
            break;
        };
        let own = used.entry(owner).or_default();
        (own.sent, own.failed) = (own.sent + 1, own.failed + 1);
        left -= 1;
        chosen.push((owner.as_str(), waiting.remove(position).what));
    }
    chosen
}
