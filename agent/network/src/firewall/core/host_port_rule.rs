//! Plans the rule in FORWARD that accepts connections to host ports before Docker's own rules see them.
//! Docker's rules would drop them (`agent/docker/src/engine/gwbridge.rs`). `DOCKER-USER` still comes first.

use skep_host::core::iptables::ListedChain;

use crate::firewall::core::iptables_rules::accept_rule;
use crate::links::core::interfaces::HOST_NAME;

const COMMENT: &str = "skep-ports";

/// The `iptables` arguments of the rule, given the bridge's interface. `nft_listing.rs` recognizes the rule by
/// its input interface.
pub fn rule(bridge: &str) -> Vec<String> {
    accept_rule(
        &format!("! -i {HOST_NAME} -o {bridge} -m conntrack --ctstate DNAT"),
        COMMENT,
    )
}

/// A change to the rule.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// The arguments of the rules to delete first.
    pub stale: Vec<Vec<String>>,
    /// The rule to insert, with its rule number, which counts from 1.
    pub missing: Option<(usize, Vec<String>)>,
}

/// Plans the rule, given the chain FORWARD. Removes it if there is no `bridge`, or if Docker
/// has no rules after its jump to `DOCKER-USER`.
pub fn plan(forward: &ListedChain, bridge: Option<&str>) -> Change {
    let mut others = Vec::new();
    // Each copy of the rule, with the number of other rules before it.
    let mut own = Vec::new();
    for rule in &forward.rules {
        match rule.has_comment(COMMENT) {
            true => own.push((others.len(), rule.0.clone())),
            false => others.push(rule),
        }
    }
    let positions = || {
        let earliest = others.iter().rposition(|rule| rule.target() == "DOCKER-USER")? + 1;
        let latest = (earliest..others.len()).find(|&at| others[at].target().starts_with("DOCKER"))?;
        Some(earliest..=latest)
    };
    let desired = positions().zip(bridge.map(rule));
    if let (Some((positions, rule)), [(at, present)]) = (&desired, own.as_slice())
        && positions.contains(at)
        && present == rule
    {
        return Change::default();
    }
    Change {
        stale: own.into_iter().map(|(_, rule)| rule).collect(),
        missing: desired.map(|(positions, rule)| (positions.end() + 1, rule)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many rules are deleted, and where the rule is inserted.
    fn planned(rules: &[&str], bridge: Option<&str>) -> (usize, Option<usize>) {
        let lines = Vec::from_iter(rules.iter().map(|rule| format!("-A FORWARD {rule}")));
        let change = plan(&ListedChain::parse(&lines.join("\n")), bridge);
        (change.stale.len(), change.missing.map(|(number, _)| number))
    }

    #[test]
    fn rule_is_between_the_administrators_rules_and_dockers() {
        let (user, docker, ban) = ("-j DOCKER-USER", "-j DOCKER-FORWARD", "-s 192.0.2.9/32 -j DROP");
        let own = &rule("gw").join(" ");
        assert_eq!(planned(&[user, ban, docker], Some("gw")), (0, Some(3)));
        assert_eq!(planned(&[user, own, docker], Some("gw")), (0, None));
        // Docker has restarted.
        assert_eq!(planned(&[user, docker, own], Some("gw")), (1, Some(2)));
        assert_eq!(planned(&[own, user, docker], Some("gw")), (1, Some(2)));
        assert_eq!(planned(&[user, own, docker], Some("other")), (1, Some(2)));
        assert_eq!(planned(&[user, own, docker], None), (1, None));
        assert_eq!(planned(&[own, docker], Some("gw")), (1, None));
    }
}
