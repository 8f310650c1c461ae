//! Decides which certificates to order, renew or remove, and which orders to abandon or split.
//! `rate_limit.rs` limits new orders. A host name is never in two orders at once. Nothing is ordered for a
//! name that a user's own certificate covers.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::{SecretOrConfigId, SecretOrConfigKind};
use skep_routing::certificate::{Certificate, Names};

use super::domain_sets::DesiredCertificate;
use super::inventory::{Inventory, NameIndex, Order, StoredCertificate};
use super::order_progress::Progress;
use super::rate_limit::{Attempt, Candidate, admit};
use super::renewal::{Renewals, renew_at};
use super::settings::is_staging;

/// The max number of certificates for which one reconcile pass requests renewal info.
const MAX_RENEWAL_QUERIES: usize = 5;

#[derive(Clone, Copy)]
pub struct PlanInput<'a> {
    /// The current time, in Unix seconds.
    pub now: i64,
    /// The ACME server's directory URL, or `None` if ordering is off.
    pub server: Option<&'a str>,
    /// The desired certificates. No name is in two of them.
    pub desired: &'a [DesiredCertificate],
    /// The orders that were recently sent to the server.
    pub attempts: &'a [Attempt],
    pub inventory: &'a Inventory,
    pub renewals: &'a Renewals,
    /// The Raft index that all reachable gateways have applied, or `None` if there is no gateway.
    pub applied_index: Option<u64>,
}

#[derive(Debug)]
pub enum Step<'a> {
    Remove {
        kind: SecretOrConfigKind,
        id: &'a SecretOrConfigId,
        reason: &'static str,
    },
    /// Store a new order, which is then sent to the ACME server immediately.
    Create { names: Names },
    /// Replace a failed order with several smaller orders, which divide its names among them.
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
    /// Query the server for the renewal window of a certificate.
    QueryRenewal {
        secret: &'a SecretOrConfigId,
        certificate: &'a str,
    },
}

pub fn plan<'a>(input: &PlanInput<'a>) -> Vec<Step<'a>> {
    let planner = Planner::new(*input);
    let (active, abandoned) = planner.partition_orders();
    let inventory = input.inventory;
    let mut steps: Vec<Step<'a>> = Vec::new();
    let mut remove = |kind, id: &'a SecretOrConfigId, reason| steps.push(Step::Remove { kind, id, reason });
    for order in abandoned {
        remove(SecretOrConfigKind::Secret, &order.id, "it is not needed any more");
    }
    let in_flight = || active.iter().filter(|order| order.progress.is_in_flight());
    let pending_names: BTreeSet<&String> = in_flight().flat_map(|order| &order.names).collect();
    for response in &inventory.challenge_responses {
        if !pending_names.contains(&response.domain) {
            remove(SecretOrConfigKind::Config, &response.id, "its order has ended");
        }
    }
    for stored in &inventory.certificates {
        if planner.is_obsolete(stored) {
            let reason = "another one took its place, or it expired";
            remove(SecretOrConfigKind::Secret, &stored.id, reason);
        }
    }
    steps.extend(in_flight().map(|order| Step::Advance { order }));
    let mut due = Vec::new();
    for order in active.iter().filter(|order| !order.progress.is_in_flight()) {
        let parts = order.progress.split(&order.names);
        if !parts.is_empty() {
            steps.push(Step::Split { order, parts });
        } else if order.progress.next_at <= input.now {
            due.push((order.names.clone(), Some(*order)));
        }
    }
    for names in planner.sets_without_order(&active) {
        due.push((names, None));
    }
    steps.extend(planner.admitted_steps(due));
    steps.extend(planner.renewal_queries().take(MAX_RENEWAL_QUERIES));
    steps
}

struct Planner<'a> {
    input: PlanInput<'a>,
    certificates: NameIndex<'a>,
    /// Secret ids of the certificates that cover a desired name.
    in_use: BTreeSet<&'a str>,
    /// For each desired name, the index of the desired certificate that contains it.
    desired_index: BTreeMap<&'a str, usize>,
}

impl<'a> Planner<'a> {
    fn new(input: PlanInput<'a>) -> Planner<'a> {
        let certificates = input.inventory.by_name();
        let mut in_use = BTreeSet::new();
        let mut desired_index = BTreeMap::new();
        for (position, desired) in input.desired.iter().enumerate() {
            for name in &desired.names {
                desired_index.insert(name.as_str(), position);
                in_use.extend(certificates.covering(name).map(|(stored, _)| stored.id.as_str()));
            }
        }
        Planner {
            input,
            certificates,
            in_use,
            desired_index,
        }
    }

    /// Whether a certificate must be ordered now for a desired name.
    fn is_missing(&self, name: &str) -> bool {
        self.input.server.is_some() && !self.is_covered(name, |stored| self.is_fresh(stored))
    }

    fn has_user_certificate(&self, name: &str) -> bool {
        self.is_covered(name, |stored| stored.acme.is_none())
    }

    /// The sets of names that need a new order. Names that are already in one of `orders` are omitted, so
    /// that they do not delay the other names.
    fn sets_without_order(&self, orders: &[&Order]) -> Vec<Names> {
        let taken: BTreeSet<&String> = orders.iter().flat_map(|order| &order.names).collect();
        let sets = self.input.desired.iter().map(|desired| -> Names {
            let is_free = |name: &&String| !taken.contains(name) && !self.has_user_certificate(name);
            desired.names.iter().filter(is_free).cloned().collect()
        });
        sets.filter(|names| names.iter().any(|name| self.is_missing(name)))
            .collect()
    }

    /// Returns the steps for the orders in `due` that the rate limit allows now. Each entry of `due` is a set
    /// of names, with its stored order if there is one.
    fn admitted_steps(&self, due: Vec<(Names, Option<&'a Order>)>) -> Vec<Step<'a>> {
        let input = self.input;
        // Without a gateway, validation would fail.
        if input.applied_index.is_none() {
            return Vec::new();
        }
        let had_certificate = |name: &String| self.certificates.covering(name).next().is_some();
        let waiting = due.into_iter().filter_map(|(names, order)| {
            let desired = &input.desired[*self.desired_index.get(names.first()?.as_str())?];
            Some(Candidate {
                owners: &desired.owners,
                failures: order.map_or(0, |order| order.progress.failures),
                is_renewal: names.iter().all(had_certificate),
                is_stored: order.is_some(),
                value: (names, order),
            })
        });
        let has_failed = |tried: &Attempt| tried.names.iter().any(|name| self.is_missing(name));
        let chosen = admit(waiting.collect(), input.attempts, has_failed, input.now).into_iter();
        let steps = chosen.map(|(owner, (names, order))| match order {
            Some(order) => Step::Place {
                order,
                owner,
                replaces: self.renewed_by(&names),
            },
            None => Step::Create { names },
        });
        steps.collect()
    }

    /// Whether a valid certificate that satisfies `predicate` covers the name.
    fn is_covered(&self, name: &str, predicate: impl Fn(&StoredCertificate) -> bool) -> bool {
        self.certificates
            .covering(name)
            .any(|(stored, _)| self.is_valid(stored) && predicate(stored))
    }

    /// Whether the certificate is valid. A certificate from a staging ACME server is valid only while the
    /// swarm orders from a staging server.
    fn is_valid(&self, stored: &StoredCertificate) -> bool {
        let is_staged = stored.acme.as_deref().is_some_and(is_staging);
        let is_for_tests = is_staged && !self.input.server.is_some_and(is_staging);
        !is_for_tests && self.input.now < expires_at(stored)
    }

    /// Whether the certificate need not be renewed yet.
    fn is_fresh(&self, stored: &StoredCertificate) -> bool {
        let renewal = self.input.renewals.get(&stored.id);
        let window = renewal.and_then(|renewal| renewal.window);
        let certificate = stored.parsed.as_deref();
        stored.acme.is_none()
            || certificate.is_ok_and(|certificate| self.input.now < renew_at(certificate, window))
    }

    /// Returns the orders to continue, and the orders to abandon. If the previous leader split a failed order
    /// but did not get to remove it, that order is abandoned, and the smaller orders are kept.
    fn partition_orders(&self) -> (Vec<&'a Order>, Vec<&'a Order>) {
        let mut orders: Vec<&Order> = self.input.inventory.orders.iter().collect();
        orders.sort_by_key(|order| (!order.progress.is_in_flight(), order.names.len(), &order.id));
        let mut taken: BTreeSet<&String> = BTreeSet::new();
        orders.into_iter().partition(|order| {
            let is_kept = self.input.server == Some(order.progress.server.as_str())
                && !order.names.iter().any(|name| taken.contains(name))
                && !self.has_new_provider(order)
                && self.is_needed(order);
            if is_kept {
                taken.extend(&order.names);
            }
            is_kept
        })
    }

    /// Whether the user has changed a DNS provider since the order was created. The order then starts again,
    /// so that corrected credentials take effect at once.
    fn has_new_provider(&self, order: &Order) -> bool {
        self.input.inventory.dns_challenges.version(&order.names) != order.progress.provider_version
    }

    /// Whether an order is still needed. At least one of its names must need a certificate. For an order in
    /// flight that is enough, because abandoning it would mean ordering those names again. For any other
    /// order, all names must also belong to one desired certificate, and none may have a user's own
    /// certificate.
    fn is_needed(&self, order: &Order) -> bool {
        let index_of = |name: &String| self.desired_index.get(name.as_str());
        let is_name_needed = |name: &String| {
            index_of(name).is_some() && (self.is_missing(name) || self.may_be_renewing(order, name))
        };
        let first = order.names.first().and_then(index_of);
        let belongs_to_first = |name: &String| index_of(name) == first && !self.has_user_certificate(name);
        order.names.iter().any(is_name_needed)
            && (order.progress.is_in_flight() || order.names.iter().all(belongs_to_first))
    }

    /// Whether `order` may be renewing the certificate for `name`. The ACME server can request an early
    /// renewal. A new leader learns of such a request only when it queries the renewal info, so it keeps the
    /// order until it has made that query.
    fn may_be_renewing(&self, order: &Order, name: &str) -> bool {
        let is_unqueried = |stored: &StoredCertificate| {
            let certificate = stored.parsed.as_deref();
            stored.version < order.version
                && stored.acme.as_deref() == self.input.server
                && certificate.is_ok_and(|certificate| !certificate.id.is_empty())
                && !self.input.renewals.contains_key(&stored.id)
        };
        !self.is_covered(name, |stored| self.is_fresh(stored) && !is_unqueried(stored))
    }

    /// Whether a certificate that Skep ordered can be removed: either all gateways have better certificates
    /// for its names, or it has expired and covers no name that still needs a certificate.
    fn is_obsolete(&self, stored: &StoredCertificate) -> bool {
        let (Some(_), Ok(certificate)) = (&stored.acme, &stored.parsed) else {
            return false;
        };
        let applied_index = self.input.applied_index;
        let is_better = |other: &StoredCertificate| {
            rank(other) > rank(stored) && applied_index.is_none_or(|applied| applied >= other.version)
        };
        let is_replaced = certificate
            .names
            .iter()
            .all(|name| self.is_covered(name, is_better));
        let has_expired = self.input.now >= certificate.not_after;
        is_replaced || (has_expired && !self.in_use.contains(stored.id.as_str()))
    }

    /// Returns the certificates that the current ACME server issued. The server has renewal info only for
    /// these.
    fn issued_by_server(&self) -> impl Iterator<Item = (&'a StoredCertificate, &'a Certificate)> + use<'a> {
        let server = self.input.server;
        let inventory = self.input.inventory;
        inventory.readable().filter(move |(stored, certificate)| {
            server.is_some() && stored.acme.as_deref() == server && !certificate.id.is_empty()
        })
    }

    /// Returns the id of the certificate that an order for these names would renew.
    fn renewed_by(&self, names: &Names) -> Option<&'a str> {
        let renewed = self
            .issued_by_server()
            .filter(|(_, old)| !old.names.is_disjoint(names));
        let last = renewed.max_by_key(|(_, old)| old.not_after);
        last.map(|(_, old)| old.id.as_str())
    }

    /// Returns a query for each certificate in use whose renewal info is missing or stale.
    fn renewal_queries(&self) -> impl Iterator<Item = Step<'a>> {
        let PlanInput { now, renewals, .. } = self.input;
        let is_due = move |stored: &StoredCertificate| {
            renewals
                .get(&stored.id)
                .is_none_or(|renewal| renewal.refresh_at <= now)
        };
        let is_in_use = move |stored: &StoredCertificate| {
            now < expires_at(stored) && self.in_use.contains(stored.id.as_str())
        };
        let due = self
            .issued_by_server()
            .filter(move |(stored, _)| is_due(stored) && is_in_use(stored));
        due.map(|(stored, certificate)| Step::QueryRenewal {
            secret: &stored.id,
            certificate: &certificate.id,
        })
    }
}

/// Returns when the certificate expires, in Unix seconds.
fn expires_at(stored: &StoredCertificate) -> i64 {
    stored
        .parsed
        .as_deref()
        .map_or(0, |certificate| certificate.not_after)
}

/// Ranks certificates for the same name: the user's own are best, and those of a staging server worst.
fn rank(stored: &StoredCertificate) -> impl Ord {
    let acme = stored.acme.as_deref();
    (
        acme.is_none(),
        !acme.is_some_and(is_staging),
        expires_at(stored),
        stored.version,
        stored.id.clone(),
    )
}

#[cfg(test)]
mod tests;
