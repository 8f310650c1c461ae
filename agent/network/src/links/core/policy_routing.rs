//! Keeps containers reachable on a host that has routing rules (`ip rule`). A VPN's rule sends all packets to
//! its own table, which lacks the routes to Skep's interfaces. So Skep copies those routes to [`TABLE`], and
//! adds a rule for that table before all others. Other destinations still follow the host's rules.
//!
//! The rule has no fixed priority, because a rule that is added without a priority precedes all existing
//! ones. A host without rules gets none, because any rule slows down every route lookup, including that of
//! the fast path. `io/policy_routing.rs` makes the changes.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::IpNet;

/// The number of the routing table ("sk").
pub const TABLE: u32 = 0x736b;
/// The priority of the kernel's rule for the main table.
const MAIN_PRIORITY: u32 = 32_766;

/// A routing rule of one address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rule {
    pub priority: u32,
    pub is_own: bool,
}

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

/// Returns the priority that Skep's rule must have, or `None` if it is not needed. Rules with priority 0 are
/// ignored, because no rule can precede them.
pub fn own_priority(rules: &[Rule]) -> Option<u32> {
    let others = rules.iter().filter(|rule| !rule.is_own).map(|rule| rule.priority);
    let first = others
        .filter(|priority| (1..MAIN_PRIORITY).contains(priority))
        .min()?;
    let own = rules.iter().filter(|rule| rule.is_own).map(|rule| rule.priority);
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
        let rule = |is_own| move |&priority: &u32| Rule { priority, is_own };
        let others = [0, 32_766, 32_767].iter().chain(others).map(rule(false));
        own_priority(&Vec::from_iter(others.chain(own.iter().map(rule(true)))))
    }

    #[test]
    fn host_without_rules_gets_none() {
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
