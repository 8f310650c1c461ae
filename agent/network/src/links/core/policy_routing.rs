//! Plans Skep's routing rules (`ip rule`). `io/policy_routing.rs` makes the changes.
//!
//! - The IPv4 routes to containers are in [`ENDPOINT_TABLE`]. The host's own connections do not use that
//!   table, because a machine behind a router may have the same address as a container.
//! - A VPN's rule sends all packets to its own table, which lacks Skep's routes in the main table. So on a
//!   host with rules, Skep copies those routes to [`TABLE`]. Other destinations still follow the host's rules.
//!
//! Skep's rules precede all others. They have no fixed priority, because a rule that is added without a
//! priority precedes all existing ones.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnet::IpNet;

/// The number of the routing table with the copies ("sk").
pub const TABLE: u32 = 0x736b;
/// The number of the routing table with the IPv4 addresses of local containers.
pub const ENDPOINT_TABLE: u32 = TABLE + 1;
/// The priority of the kernel's rule for the main table.
const MAIN_PRIORITY: u32 = 32_766;

/// A routing rule of one address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rule {
    pub priority: u32,
    /// `None` for the rule of another program.
    pub own: Option<OwnRule>,
}

/// The packets that one of Skep's rules selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OwnRule {
    /// All packets look up [`TABLE`].
    All,
    /// Forwarded packets look up [`ENDPOINT_TABLE`]. So does the data plane, to keep networks apart.
    Forwarded,
    /// The responses of the node's DNS and metrics servers look up [`ENDPOINT_TABLE`].
    FromResolver,
}

impl OwnRule {
    pub const ALL: [Self; 3] = [Self::All, Self::Forwarded, Self::FromResolver];
}

/// Skep's rules, each with its priority.
pub type OwnRules = BTreeSet<(OwnRule, u32)>;

/// Where a route to one of Skep's interfaces leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NextHop {
    pub ifindex: u32,
    pub gateway: Option<Ipv4Addr>,
    /// The preferred source address.
    pub source: Option<Ipv4Addr>,
    /// The route's own MTU, in bytes.
    pub mtu: Option<u32>,
}

/// Routes by destination.
pub type Routes = BTreeMap<IpNet, NextHop>;

pub fn own_rules(rules: &[Rule]) -> OwnRules {
    rules
        .iter()
        .filter_map(|rule| Some((rule.own?, rule.priority)))
        .collect()
}

/// Returns the rules that Skep must have, given all rules of one address family.
pub fn desired_rules(rules: &[Rule], is_ipv4: bool) -> OwnRules {
    let first = own_priority(rules);
    let is_needed = |kind: &OwnRule| match kind {
        OwnRule::All => first.is_some(),
        OwnRule::Forwarded | OwnRule::FromResolver => is_ipv4,
    };
    let priority = first.unwrap_or(MAIN_PRIORITY - 1);
    let kinds = OwnRule::ALL.into_iter().filter(is_needed);
    kinds.map(|kind| (kind, priority)).collect()
}

/// Returns a priority before the rules of other programs, or `None` if there are none. Rules with priority 0
/// are ignored, because no rule can precede them.
fn own_priority(rules: &[Rule]) -> Option<u32> {
    let others = rules
        .iter()
        .filter(|rule| rule.own.is_none())
        .map(|rule| rule.priority);
    let first = others
        .filter(|priority| (1..MAIN_PRIORITY).contains(priority))
        .min()?;
    let own = rules
        .iter()
        .filter(|rule| rule.own.is_some())
        .map(|rule| rule.priority);
    Some(
        own.filter(|priority| *priority < first)
            .max()
            .unwrap_or(first - 1),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn priority(others: &[u32], own: &[u32]) -> Option<u32> {
        let rule = |own| move |&priority: &u32| Rule { priority, own };
        let others = [0, 32_766, 32_767].iter().chain(others).map(rule(None));
        own_priority(&Vec::from_iter(
            others.chain(own.iter().map(rule(Some(OwnRule::All)))),
        ))
    }

    #[test]
    fn host_without_rules_gets_only_those_for_ipv4_endpoints() {
        let endpoints = [OwnRule::Forwarded, OwnRule::FromResolver].map(|kind| (kind, 32_765));
        assert_eq!(desired_rules(&[], true), endpoints.into());
        assert_eq!(desired_rules(&[], false), OwnRules::new());
        assert_eq!(priority(&[], &[]), None);
        assert_eq!(priority(&[40_000], &[5209]), None);
    }

    #[test]
    fn own_rule_precedes_all_others() {
        assert_eq!(priority(&[5210, 5270], &[]), Some(5209));
        assert_eq!(priority(&[5208, 5270], &[5209]), Some(5207));
        assert_eq!(priority(&[5209], &[5209]), Some(5208));
        assert_eq!(priority(&[0, 1], &[]), Some(0));
    }

    #[test]
    fn own_rule_stays_while_it_is_first() {
        assert_eq!(priority(&[5270], &[99]), Some(99));
    }
}
