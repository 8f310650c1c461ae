//! Looks up a name for a container, and decides the order of the addresses and their TTL. Also decides which
//! names are forwarded to other servers. `agent/network/src/dns/core/container_table.rs` decides which names
//! exist and which containers may query other servers.
//!
//! The lookup follows moby's resolver (daemon/libnetwork: `Sandbox.ResolveName`). It first tries the full
//! name in each of the client's networks, in order. It then splits the name into `name.network` at each dot,
//! starting from the right. The aliases of `--link` come before other names.

use std::net::IpAddr;

use super::violation::{Rule, Violation};
use crate::table::{Client, OwnNames, Table, Zone};

/// The TTL of answers from the table, in seconds. It is short, because a client that caches longer keeps
/// connecting to a task that has stopped.
pub const TTL_S: u32 = 2;

/// The queried record type, reduced to the cases that the table distinguishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueryKind {
    A,
    Aaaa,
    /// Every address, of either family.
    Any,
    /// A query for mail servers. As in Swarm, a name in the table has no MX record, so senders deliver mail
    /// directly to the name's address.
    Mx,
    /// A type that the table never holds, such as TXT or SOA. Such a query is forwarded even if the table has
    /// the name, because the name may also exist in public DNS.
    Other,
}

/// A query, in the form that the table needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TableQuery {
    /// A lookup by name. The name may be in any case, and has no trailing dot.
    Name { name: String, kind: QueryKind },
    /// A reverse lookup (PTR).
    Reverse(IpAddr),
}

/// The result of a lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LookupResult {
    /// The name's addresses. The list is never empty.
    Addresses(Vec<IpAddr>),
    /// The result of a reverse lookup, as `name.network`.
    Name(String),
    /// The name exists, but has no record of the queried type.
    NoData,
    NxDomain,
    /// Network policy does not allow the name.
    Denied,
    /// The client is not in the table.
    Refused,
    /// The query must be forwarded to an upstream server.
    Forward,
}

/// The result of a lookup, and the rules that the query violates.
#[derive(Debug, PartialEq, Eq)]
pub struct Decision {
    pub result: LookupResult,
    pub violations: Vec<Violation>,
}

/// The rules of network policy that a lookup applies.
#[derive(Clone, Copy)]
enum Apply {
    Nothing,
    Enforced,
    /// Also the rules in audit mode.
    All,
}

impl Apply {
    fn includes(self, is_audited: bool) -> bool {
        match self {
            Self::Nothing => false,
            Self::Enforced => !is_audited,
            Self::All => true,
        }
    }

    fn hides(self, zone: &Zone, address: &IpAddr, client: &Client) -> bool {
        self.includes(zone.is_audited) && !zone.is_visible(address, client)
    }
}

/// Like [`decide`], without the violations.
pub fn lookup(table: &Table, client: IpAddr, query: &TableQuery, seed: u64) -> LookupResult {
    decide(table, client, query, seed).result
}

/// Resolves a query of the client at `client`. `seed` determines the order if there are several addresses.
pub fn decide(table: &Table, client: IpAddr, query: &TableQuery, seed: u64) -> Decision {
    let mut violations = Vec::new();
    let Some(client) = table.clients.get(&client.to_canonical()) else {
        let result = LookupResult::Refused;
        return Decision { result, violations };
    };
    let (result, enforced) = resolve(table, client, query, seed, Apply::Enforced);
    let has_audit = client.egress.as_ref().is_some_and(|egress| egress.is_audited)
        || zones(table, client).any(|zone| zone.is_audited);
    if has_audit {
        // Repeat the lookup as if all rules were enforced, so that audit mode cannot differ from enforcement.
        let (_, mut rules) = resolve(table, client, query, seed, Apply::All);
        rules.retain(|rule| !enforced.contains(rule));
        let is_audited = true;
        violations.extend(rules.into_iter().map(|rule| Violation { rule, is_audited }));
    }
    let is_audited = false;
    violations.extend(enforced.into_iter().map(|rule| Violation { rule, is_audited }));
    Decision { result, violations }
}

/// Returns the result under the rules in `apply`, and those of them that the query violates.
fn resolve(
    table: &Table,
    client: &Client,
    query: &TableQuery,
    seed: u64,
    apply: Apply,
) -> (LookupResult, Vec<Rule>) {
    // An internal-only container may still use its `resolver`. That server is queried from inside the
    // container's network namespace, so the container gets no extra access.
    let may_forward = !client.internal_only || client.resolver.is_some();
    let egress = client
        .egress
        .as_ref()
        .filter(|egress| apply.includes(egress.is_audited));
    let is_denied = egress.is_some_and(|egress| match query {
        TableQuery::Name { name, .. } => !egress.may_forward(name),
        TableQuery::Reverse(_) => !egress.forwards_all,
    });
    let found = match query {
        TableQuery::Name { name, kind } => find_name(table, client, name, *kind, seed, apply),
        TableQuery::Reverse(address) => find_address(table, client, *address, apply),
    };
    if let Some(result) = found {
        let is_other = matches!(
            query,
            TableQuery::Name {
                kind: QueryKind::Other,
                ..
            }
        );
        let is_forwarded = is_other && may_forward && !is_denied;
        return (
            if is_forwarded {
                LookupResult::Forward
            } else {
                result
            },
            Vec::new(),
        );
    }
    let mut violated = Vec::from_iter(hiding_rule(table, client, query, apply));
    // A hidden name with a dot is forwarded. Otherwise one stack's alias could hide a public name from all
    // other stacks.
    let has_dot = !matches!(query, TableQuery::Name { name, .. } if !name.contains('.'));
    let may_be_public = has_dot && may_forward;
    let result = if !violated.is_empty() && !may_be_public {
        LookupResult::Denied
    } else if !may_forward {
        LookupResult::NxDomain
    } else if is_denied {
        violated.push(Rule::Egress);
        LookupResult::Denied
    } else {
        LookupResult::Forward
    };
    (result, violated)
}

/// Returns the isolation that hides the queried name, if the client would otherwise find the name.
fn hiding_rule(table: &Table, client: &Client, query: &TableQuery, apply: Apply) -> Option<Rule> {
    let address = match query {
        TableQuery::Name { name, .. } => {
            match find_name(table, client, name, QueryKind::Any, 0, Apply::Nothing)? {
                LookupResult::Addresses(addresses) => *addresses.first()?,
                _ => return None,
            }
        }
        TableQuery::Reverse(address) => *address,
    };
    let zone = zones(table, client).find(|zone| apply.hides(zone, &address, client))?;
    Some(Rule::Isolation {
        network: zone.name.clone(),
        address,
    })
}

fn zones<'a>(table: &'a Table, client: &'a Client) -> impl Iterator<Item = &'a Zone> {
    client.networks.iter().filter_map(|id| table.networks.get(id))
}

fn find_name(
    table: &Table,
    client: &Client,
    name: &str,
    kind: QueryKind,
    seed: u64,
    apply: Apply,
) -> Option<LookupResult> {
    let name = name.to_ascii_lowercase();
    let unsplit = std::iter::once((name.as_str(), None));
    let split = name
        .rmatch_indices('.')
        .map(|(at, _)| (&name[..at], Some(&name[at + 1..])));
    let mut name_exists = false;
    for (name, network) in unsplit.chain(split) {
        let linked = client.networks.iter().filter_map(|id| {
            let target = client.links.get(id)?.get(name)?;
            Some((id, target.as_str()))
        });
        for (id, name) in linked.chain(client.networks.iter().map(|id| (id, name))) {
            let is_asked =
                |zone: &&Zone| network.is_none_or(|network| zone.name.eq_ignore_ascii_case(network));
            let Some(zone) = table.networks.get(id).filter(is_asked) else {
                continue;
            };
            let own = client.own_names.get(id).filter(|own| own.names.contains(name));
            let found = match own {
                Some(own) => Some(own_addresses(zone, client, name, own, apply)),
                None => addresses_of(zone, client, name, apply),
            };
            let Some(mut addresses) = found else {
                continue;
            };
            name_exists = true;
            addresses.retain(|address| matches_kind(kind, address));
            if !addresses.is_empty() {
                shuffle(&mut addresses, seed);
                if let Some(own) = own {
                    addresses.sort_by_key(|address| !own.addresses.contains(address));
                }
                return Some(LookupResult::Addresses(addresses));
            }
        }
        if name_exists {
            return Some(LookupResult::NoData);
        }
    }
    None
}

/// Returns the addresses of one of the client's own names. See [`OwnNames`].
fn own_addresses(zone: &Zone, client: &Client, name: &str, own: &OwnNames, apply: Apply) -> Vec<IpAddr> {
    let name = format!("tasks.{name}");
    let mut running = zone.names.get(&name).into_iter().flatten();
    if own.always_lists_peers || running.any(|address| own.addresses.contains(address)) {
        let mut tasks = addresses_of(zone, client, &name, apply).unwrap_or_default();
        tasks.retain(|address| !own.addresses.contains(address));
        [tasks, own.addresses.clone()].concat()
    } else {
        own.addresses.clone()
    }
}

/// Returns the name's addresses for this client, or `None` if the zone does not have the name.
fn addresses_of(zone: &Zone, client: &Client, name: &str, apply: Apply) -> Option<Vec<IpAddr>> {
    let all = zone.names.get(name)?;
    let is_visible = |address: &IpAddr| !apply.hides(zone, address, client);
    let running: Vec<IpAddr> = all.iter().copied().filter(is_visible).collect();
    let starting = zone
        .starting
        .get(name)
        .into_iter()
        .flatten()
        .filter(|task| running.is_empty() || task.service_id == client.service_id)
        .map(|task| task.address)
        .filter(is_visible);
    let addresses: Vec<IpAddr> = running.iter().copied().chain(starting).collect();
    // If the name has addresses but the client may see none of them, treat the name as absent. Otherwise a
    // hidden service of another stack would shadow a service with the same name on the client's next network.
    (all.is_empty() || !addresses.is_empty()).then_some(addresses)
}

fn matches_kind(kind: QueryKind, address: &IpAddr) -> bool {
    match kind {
        QueryKind::A => address.is_ipv4(),
        QueryKind::Aaaa => address.is_ipv6(),
        QueryKind::Any => true,
        QueryKind::Mx | QueryKind::Other => false,
    }
}

fn find_address(table: &Table, client: &Client, address: IpAddr, apply: Apply) -> Option<LookupResult> {
    zones(table, client).find_map(|zone| {
        let name = zone
            .reverse
            .get(&address)
            .filter(|_| !apply.hides(zone, &address, client))?;
        Some(LookupResult::Name(format!("{name}.{}", zone.name)))
    })
}

/// Shuffles the addresses (Fisher-Yates). Rotating the list would not be enough, because all clients that try
/// a dead address would then fall back to the same next address.
pub fn shuffle(addresses: &mut [IpAddr], seed: u64) {
    let mut state = seed;
    for last in (1..addresses.len()).rev() {
        // splitmix64, which maps consecutive seeds to unrelated numbers.
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^= mixed >> 31;
        let other = (mixed % (last as u64 + 1)) as usize;
        addresses.swap(last, other);
    }
}

#[cfg(test)]
mod policy_tests;
#[cfg(test)]
mod tests;
