//! Decides which certificates to order, renew or remove, and which orders to abandon or split. `core/turns.rs` limits new orders. A
//! host name is never in two orders at once. Nothing is ordered for a name that a user's own certificate covers.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::PayloadKind;

use super::certificate::Certificate;
use super::names::Names;
use super::progress::Progress;
use super::renewal::{Renewals, renew_at};
use super::settings::is_staging;
use super::stock::{ByName, Order, Stock, Stored};
use super::turns::{Try, Waiting, turns};
use super::wanted::Wish;

/// Max certificates whose renewal info is requested in one pass.
const ASKED: usize = 5;

pub struct Scene<'a> {
    /// Unix seconds.
    pub now: i64,
    /// Directory of the ACME server; `None`: nothing is ordered.
    pub server: Option<&'a str>,
    /// The desired certificates. No name is in two of them.
    pub wanted: &'a [Wish],
    /// The orders that were recently sent to the server.
    pub tries: &'a [Try],
    pub stock: &'a Stock,
    pub renewals: &'a Renewals,
    /// The Raft index that all reachable gateways have applied. `None`: there is no gateway.
    pub followed: Option<u64>,
}

#[derive(Debug)]
pub enum Step<'a> {
    Remove {
        kind: PayloadKind,
        id: &'a str,
        reason: &'static str,
    },
    /// Store an order, to be placed immediately.
    Begin { names: Names },
    /// Store these orders, and remove the failed order that they replace.
    Split {
        order: &'a Order,
        parts: Vec<(Names, Progress)>,
    },
    /// Place an order at the server. `replaces` is the id of the certificate that the order renews.
    Place {
        order: &'a Order,
        /// The stack whose quota the order counts against.
        owner: &'a str,
        replaces: Option<&'a str>,
    },
    /// Continue an order that has been placed.
    Advance { order: &'a Order },
    /// Ask the server when to renew.
    Ask { secret: &'a str, certificate: &'a str },
}

pub fn plan<'a>(scene: &Scene<'a>) -> Vec<Step<'a>> {
    let planner = Planner::new(scene);
    let (kept, given_up) = planner.orders();
    let (secret, config) = (PayloadKind::Secret, PayloadKind::Config);
    let mut steps: Vec<Step<'a>> = Vec::new();
    let mut remove = |kind, id: &'a str, reason| steps.push(Step::Remove { kind, id, reason });
    for order in given_up {
        remove(secret, &order.id, "it is not needed any more");
    }
    let under_way = || kept.iter().filter(|order| order.progress.is_under_way());
    let asked: BTreeSet<&String> = under_way().flat_map(|order| &order.names).collect();
    for answer in scene
        .stock
        .answers
        .iter()
        .filter(|answer| !asked.contains(&answer.domain))
    {
        remove(config, &answer.id, "its order has ended");
    }
    for stored in scene
        .stock
        .certificates
        .iter()
        .filter(|stored| planner.is_left(stored))
    {
        remove(secret, &stored.id, "another one took its place, or it expired");
    }
    steps.extend(under_way().map(|order| Step::Advance { order }));
    let mut due = Vec::new();
    for order in kept.iter().filter(|order| !order.progress.is_under_way()) {
        let parts = order.progress.split(&order.names);
        if !parts.is_empty() {
            steps.push(Step::Split { order, parts });
        } else if order.progress.next_at <= scene.now {
            due.push((order.names.clone(), Some(*order)));
        }
    }
    due.extend(planner.unordered(&kept).into_iter().map(|names| (names, None)));
    steps.extend(planner.next(due));
    steps.extend(planner.unasked().take(ASKED));
    steps
}

struct Planner<'s, 'a> {
    scene: &'s Scene<'a>,
    certificates: ByName<'a>,
    /// Secret ids of the certificates that cover a desired name.
    in_use: BTreeSet<&'a str>,
    /// For each desired name, the index of the desired certificate that contains it.
    wishes: BTreeMap<&'a str, usize>,
}

impl<'s, 'a> Planner<'s, 'a> {
    fn new(scene: &'s Scene<'a>) -> Planner<'s, 'a> {
        let mut planner = Planner {
            scene,
            certificates: scene.stock.by_name(),
            in_use: BTreeSet::new(),
            wishes: BTreeMap::new(),
        };
        for (position, wish) in scene.wanted.iter().enumerate() {
            planner
                .wishes
                .extend(wish.names.iter().map(|name| (name.as_str(), position)));
        }
        let wanted = scene.wanted.iter().flat_map(|wish| &wish.names);
        planner.in_use = wanted
            .flat_map(|name| planner.of(name))
            .map(|stored| stored.id.as_str())
            .collect();
        planner
    }

    /// Certificates that cover a name, whether valid or not.
    fn of(&self, name: &str) -> impl Iterator<Item = &'a Stored> + use<'a> {
        self.certificates.covering(name).map(|(stored, _)| stored)
    }

    /// Whether a certificate must be ordered now for a desired name.
    fn is_missing(&self, name: &str) -> bool {
        self.scene.server.is_some() && !self.has(name, |stored| self.is_lasting(stored))
    }

    fn has_own(&self, name: &str) -> bool {
        self.has(name, |stored| stored.acme.is_none())
    }

    /// Sets of names that need an order. Names that are already in one of `orders` are omitted, so the others do not wait for them.
    fn unordered(&self, orders: &[&Order]) -> Vec<Names> {
        let taken: BTreeSet<&String> = orders.iter().flat_map(|order| &order.names).collect();
        let sets = self.scene.wanted.iter().map(|wish| -> Names {
            let is_free = |name: &&String| !taken.contains(name) && !self.has_own(name);
            wish.names.iter().filter(is_free).cloned().collect()
        });
        sets.filter(|names| names.iter().any(|name| self.is_missing(name)))
            .collect()
    }

    /// The steps for those entries of `due` that the rate limit admits. Each entry is a set of names, with its stored order if there is one.
    fn next(&self, due: Vec<(Names, Option<&'a Order>)>) -> Vec<Step<'a>> {
        let Scene {
            now,
            wanted,
            tries,
            followed,
            ..
        } = *self.scene;
        if followed.is_none() {
            return Vec::new();
        }
        let waiting = due.into_iter().filter_map(|(names, order)| {
            let wish = &wanted[*self.wishes.get(names.first()?.as_str())?];
            Some(Waiting {
                owners: &wish.owners,
                failures: order.map_or(0, |order| order.progress.failures),
                is_renewal: names.iter().all(|name| self.of(name).next().is_some()),
                is_stored: order.is_some(),
                what: (names, order),
            })
        });
        let has_failed = |tried: &Try| tried.names.iter().any(|name| self.is_missing(name));
        let chosen = turns(waiting.collect(), tries, has_failed, now).into_iter();
        let steps = chosen.map(|(owner, (names, order))| match order {
            Some(order) => Step::Place {
                order,
                owner,
                replaces: self.renewed_by(&names),
            },
            None => Step::Begin { names },
        });
        steps.collect()
    }

    /// Whether a valid certificate that satisfies `is_meant` covers the name.
    fn has(&self, name: &str, is_meant: impl Fn(&Stored) -> bool) -> bool {
        self.of(name)
            .any(|stored| self.is_valid(stored) && is_meant(stored))
    }

    /// Whether the certificate is valid. Certificates of a staging server count only while the swarm orders from such a server.
    fn is_valid(&self, stored: &Stored) -> bool {
        let is_staged = stored.acme.as_deref().is_some_and(is_staging);
        let is_for_tests = is_staged && !self.scene.server.is_some_and(is_staging);
        !is_for_tests && self.scene.now < until(stored)
    }

    /// Whether the certificate need not be renewed yet.
    fn is_lasting(&self, stored: &Stored) -> bool {
        let renewal = self.scene.renewals.get(&stored.id);
        let window = renewal.and_then(|renewal| renewal.window);
        let certificate = stored.read.as_deref();
        stored.acme.is_none()
            || certificate.is_ok_and(|certificate| self.scene.now < renew_at(certificate, window))
    }

    /// Partitions the orders into those to continue and those to abandon. The parts of a split order take precedence over the original, which still exists if the previous leader did not remove it in time.
    fn orders(&self) -> (Vec<&'a Order>, Vec<&'a Order>) {
        let mut orders: Vec<&Order> = self.scene.stock.orders.iter().collect();
        orders.sort_by_key(|order| (!order.progress.is_under_way(), order.names.len(), &order.id));
        let mut taken: BTreeSet<&String> = BTreeSet::new();
        orders.into_iter().partition(|order| {
            let is_kept = self.scene.server == Some(order.progress.server.as_str())
                && !order.names.iter().any(|name| taken.contains(name))
                && self.is_needed(order);
            if is_kept {
                taken.extend(&order.names);
            }
            is_kept
        })
    }

    /// Whether an order is still needed. A placed order continues while any of its names is needed, which avoids a second order for those names. An order that is not placed yet must also lie within one desired certificate.
    fn is_needed(&self, order: &Order) -> bool {
        let wish = |name: &String| self.wishes.get(name.as_str());
        let is_open = |name: &String| self.is_missing(name) || self.may_be_renewing(order, name);
        let first = order.names.first().and_then(wish);
        let is_within = || {
            order
                .names
                .iter()
                .all(|name| wish(name) == first && !self.has_own(name))
        };
        order
            .names
            .iter()
            .any(|name| wish(name).is_some() && is_open(name))
            && (order.progress.is_under_way() || is_within())
    }

    /// A new leader does not know yet whether the server requested an early renewal. It keeps the order until it has queried the server.
    fn may_be_renewing(&self, order: &Order, name: &str) -> bool {
        let is_unasked = |stored: &Stored| {
            stored.version < order.version
                && stored.acme.as_deref() == self.scene.server
                && stored
                    .read
                    .as_ref()
                    .is_ok_and(|certificate| !certificate.id.is_empty())
                && !self.scene.renewals.contains_key(&stored.id)
        };
        !self.has(name, |stored| self.is_lasting(stored) && !is_unasked(stored))
    }

    /// Whether a certificate that Skep ordered can be removed: all gateways have better ones for its names, or it has expired and its names are no longer needed.
    fn is_left(&self, stored: &Stored) -> bool {
        let (Some(_), Ok(certificate)) = (&stored.acme, &stored.read) else {
            return false;
        };
        let is_known = |other: &Stored| {
            self.scene
                .followed
                .is_none_or(|followed| followed >= other.version)
        };
        let is_better = |other: &Stored| rank(other) > rank(stored) && is_known(other);
        let is_replaced = certificate.names.iter().all(|name| self.has(name, is_better));
        let has_expired = self.scene.now >= certificate.not_after;
        is_replaced || has_expired && !self.in_use.contains(stored.id.as_str())
    }

    /// The certificates issued by the current ACME server. It can be queried only about these.
    fn known(&self) -> impl Iterator<Item = (&'a Stored, &'a Certificate)> + use<'a> {
        let (server, stock) = (self.scene.server, self.scene.stock);
        let own = stock
            .certificates
            .iter()
            .filter(move |stored| server.is_some() && stored.acme.as_deref() == server);
        let read = own.filter_map(|stored| Some((stored, stored.read.as_deref().ok()?)));
        read.filter(|(_, certificate)| !certificate.id.is_empty())
    }

    /// Id of the certificate that an order for these names renews.
    fn renewed_by(&self, names: &Names) -> Option<&'a str> {
        let renewed = self.known().filter(|(_, old)| !old.names.is_disjoint(names));
        let last = renewed.max_by_key(|(_, old)| old.not_after);
        last.map(|(_, old)| old.id.as_str())
    }

    /// Queries for the certificates whose renewal info is missing or stale.
    fn unasked(&self) -> impl Iterator<Item = Step<'a>> {
        let Scene { now, renewals, .. } = *self.scene;
        let is_due = move |stored: &Stored| {
            renewals
                .get(&stored.id)
                .is_none_or(|renewal| renewal.ask_at <= now)
        };
        let is_in_use =
            move |stored: &Stored| now < until(stored) && self.in_use.contains(stored.id.as_str());
        let due = self
            .known()
            .filter(move |(stored, _)| is_due(stored) && is_in_use(stored));
        due.map(|(stored, certificate)| Step::Ask {
            secret: &stored.id,
            certificate: &certificate.id,
        })
    }
}

/// Unix seconds.
fn until(stored: &Stored) -> i64 {
    stored
        .read
        .as_deref()
        .map_or(0, |certificate| certificate.not_after)
}

/// Ranks certificates for the same name: the user's own are best, and those of a staging server worst.
fn rank(stored: &Stored) -> impl Ord {
    let acme = stored.acme.as_deref();
    (
        acme.is_none(),
        !acme.is_some_and(is_staging),
        until(stored),
        stored.version,
        stored.id.clone(),
    )
}

#[cfg(test)]
mod tests;
