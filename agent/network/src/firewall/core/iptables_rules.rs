//! Skep's rules in the iptables chains of other programs, such as Docker and ufw. They let Skep's packets
//! pass. `io/iptables.rs` runs `iptables`.
//!
//! The rules for forwarded packets override only the host's default, never a rule of the administrator. So
//! they are not in DOCKER-USER, where every appended rule would come after them.

use skep_host::core::iptables::{ListedChain, ListedRule};
use skep_model::GWBRIDGE;

use crate::core::constants::RESOLVER;
use crate::links::core::interfaces::{HOST_NAME, NAME_PREFIX};
use crate::port_forwarding::core::host::MARK_ACCEPTED;

/// An iptables chain that Skep's packets must pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Chain {
    /// The chain that Docker provides for the administrator's rules. Docker's nftables backend (Engine 29)
    /// has no such chain.
    DockerUser,
    Forward,
    Input,
    Output,
}

impl Chain {
    pub const fn name(self) -> &'static str {
        match self {
            Chain::DockerUser => "DOCKER-USER",
            Chain::Forward => "FORWARD",
            Chain::Input => "INPUT",
            Chain::Output => "OUTPUT",
        }
    }

    /// Returns the `iptables` arguments for each of our rules in this chain. The arguments omit the command
    /// and the chain's name.
    pub fn rules(self) -> Vec<Vec<String>> {
        match self {
            Chain::DockerUser => Vec::new(),
            // Containers may send anything, but receive only replies and DNATed connections.
            Chain::Forward => vec![
                accept_rule(&format!("-i {NAME_PREFIX}+"), COMMENT),
                accept_rule(
                    &format!("-o {NAME_PREFIX}+ -m conntrack --ctstate RELATED,ESTABLISHED,DNAT"),
                    COMMENT,
                ),
                accept_rule(&format!("-i {GWBRIDGE} ! -o {GWBRIDGE}"), COMMENT),
                accept_rule(
                    &format!("-o {GWBRIDGE} -m conntrack --ctstate RELATED,ESTABLISHED,DNAT"),
                    COMMENT,
                ),
            ],
            // Lets containers reach their node's DNS and metrics.
            Chain::Input => vec![accept_rule(&format!("-i {NAME_PREFIX}+ -d {RESOLVER}"), COMMENT)],
            // Lets the node's processes reach published ports. Oracle's OS images reject all output to
            // link-local addresses. The second rule is for the packets that DOCKER-USER has admitted.
            Chain::Output => vec![
                accept_rule(&format!("-o {HOST_NAME} -d 169.254.0.0/16"), COMMENT),
                accept_rule(
                    "-o lo -m conntrack --ctstate UNTRACKED -m addrtype ! --src-type LOCAL",
                    COMMENT,
                ),
            ],
        }
    }
}

/// Whether a built-in chain may block packets, either by its policy or by another program's rule.
pub fn may_block(chain: &ListedChain) -> bool {
    chain.has_drop_policy() || !chain.rules.iter().all(is_own_rule)
}

/// Returns the chain that may block forwarded packets first, given the chain FORWARD. That
/// is DOCKER-USER if it is in use. Otherwise it is FORWARD if a rule or policy there may block packets. Such
/// a policy may come from ufw, or from Docker before it was switched to nftables.
pub fn first_filter(forward: &ListedChain) -> Option<Chain> {
    let is_jump =
        |rule: &ListedRule| rule.target() == Chain::DockerUser.name() && !rule.has_comment(MESH_COMMENT);
    if forward.rules.iter().any(is_jump) {
        return Some(Chain::DockerUser);
    }
    may_block(forward).then_some(Chain::Forward)
}

/// A change to Skep's rules in FORWARD.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ForwardChange {
    Keep,
    Remove,
    /// Remove the rules that exist, and insert all rules at this rule number, which counts from 1.
    InsertAt(usize),
}

/// Plans Skep's rules in FORWARD.
///
/// The rules follow Docker's, so that every rule that restricts Docker's containers comes first. If Docker
/// has no rules there, they follow all others. Either way, they precede the host's default (see
/// [`is_default`]).
pub fn plan_forward(forward: &ListedChain) -> ForwardChange {
    let mut others = Vec::new();
    // For each of Skep's rules, the number of other rules before it.
    let mut positions = Vec::new();
    for rule in &forward.rules {
        match is_own_rule(rule) {
            true => positions.push(others.len()),
            false => others.push(rule),
        }
    }
    let after_docker = match first_filter(forward) {
        None if positions.is_empty() => return ForwardChange::Keep,
        None => return ForwardChange::Remove,
        Some(Chain::DockerUser) => others
            .iter()
            .rposition(|rule| rule.target().starts_with("DOCKER")),
        Some(_) => None,
    };
    let after_docker = after_docker.map(|last| last + 1);
    let latest = (after_docker.unwrap_or(0)..others.len())
        .find(|&at| is_default(others[at]))
        .unwrap_or(others.len());
    let earliest = after_docker.unwrap_or(latest);
    let is_in_place = positions.len() == Chain::Forward.rules().len()
        && positions.iter().all(|at| (earliest..=latest).contains(at));
    match is_in_place {
        true => ForwardChange::Keep,
        false => ForwardChange::InsertAt(earliest + 1),
    }
}

/// Whether a rule does the work of a policy: it refuses every packet, or it is where ufw begins to log and
/// reject the packets that none of its rules has matched.
pub fn is_default(rule: &ListedRule) -> bool {
    let mut words = rule.words().into_iter();
    words.next() == Some("-j")
        && words.next().is_some_and(|target| {
            matches!(target, "DROP" | "REJECT") || target.ends_with("-after-logging-forward")
        })
}

/// Whether a rule is one of [`Chain::rules`].
pub fn is_own_rule(rule: &ListedRule) -> bool {
    rule.has_comment(COMMENT)
}

/// The comment that marks our rules.
const COMMENT: &str = "skep";

/// The comment that marks the rules for clients of the routing mesh (`docker_user.rs`).
pub(super) const MESH_COMMENT: &str = "skep-mesh";

/// The comment that marks [`forwarded_rule`].
const FORWARDED_COMMENT: &str = "skep-migrate";

/// The `iptables` arguments of the rule that accepts connections which another host forwards during a
/// migration (`port_forwarding/`). That host has already checked the client.
pub fn forwarded_rule() -> Vec<String> {
    let matches = format!("-m connmark --mark {MARK_ACCEPTED:#x}/{MARK_ACCEPTED:#x}");
    accept_rule(&matches, FORWARDED_COMMENT)
}

/// Whether [`forwarded_rule`] comes before all rules of other programs.
pub fn is_forwarded_rule_first(chain: &ListedChain) -> bool {
    let first = chain.rules.iter().find(|rule| !is_own_rule(rule));
    first.is_some_and(|rule| rule.has_comment(FORWARDED_COMMENT))
}

/// The `ip6tables` arguments of the rule that accepts bridged frames. The rule must stay as long as the
/// chain's policy is DROP. [`is_own_rule`] therefore does not match it, so that it is not removed with Skep's
/// other rules.
pub fn bridged_rule() -> Vec<String> {
    accept_rule("-m physdev --physdev-is-bridged", "skep-bridged")
}

/// The `iptables` arguments of a rule that accepts what `matches` selects.
pub fn accept_rule(matches: &str, comment: &str) -> Vec<String> {
    let rule = format!("{matches} -m comment --comment {comment} -j ACCEPT");
    rule.split(' ').map(str::to_string).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ufw_does_not_block_container_dns() {
        let own = "-A INPUT -d 169.254.1.53/32 -i skep+ -m comment --comment skep -j ACCEPT";
        let may_block = |text: &str| may_block(&ListedChain::parse(text));
        assert!(!may_block(&format!("-P INPUT ACCEPT\n{own}\n")));
        assert!(!may_block(&own.replace(" skep ", " \"skep\" ")));
        assert!(may_block("-P INPUT DROP\n-A INPUT -j ufw-before-input\n"));
        assert_eq!(Chain::Input.rules()[0][..4].join(" "), "-i skep+ -d 169.254.1.53");
    }

    #[test]
    fn finds_the_first_filter() {
        let own = "-A FORWARD -i skep+ -m comment --comment skep -j ACCEPT";
        let reject = "-A FORWARD -j REJECT --reject-with icmp-host-prohibited";
        for (forward, chain) in [
            // These cases are Docker with iptables, before version 28 and since version 28.
            (
                "-P FORWARD DROP\n-A FORWARD -j DOCKER-USER\n-A FORWARD -j DOCKER-ISOLATION-STAGE-1",
                Some(Chain::DockerUser),
            ),
            (
                "-P FORWARD ACCEPT\n-A FORWARD -j DOCKER-USER\n-A FORWARD -j DOCKER-FORWARD",
                Some(Chain::DockerUser),
            ),
            // These cases are Docker with nftables, both alone and together with ufw or other rules.
            ("-P FORWARD ACCEPT", None),
            ("", None),
            (
                "-P FORWARD DROP\n-A FORWARD -j ufw-before-forward",
                Some(Chain::Forward),
            ),
            (&format!("-P FORWARD ACCEPT\n{reject}"), Some(Chain::Forward)),
            // Nothing blocks packets any more, but our rules are still there.
            (&format!("-P FORWARD ACCEPT\n{own}"), None),
        ] {
            assert_eq!(first_filter(&ListedChain::parse(forward)), chain, "{forward}");
        }
    }

    fn plan_forward(text: &str) -> ForwardChange {
        super::plan_forward(&ListedChain::parse(text))
    }

    /// Plans for a chain with the policy DROP. `own` stands for Skep's rules.
    fn plan(rules: &[&str]) -> ForwardChange {
        let own = Vec::from_iter(Chain::Forward.rules().iter().map(|rule| rule.join(" ")));
        let rules = rules.iter().flat_map(|rule| match *rule {
            "own" => own.clone(),
            rule => vec![rule.to_string()],
        });
        let lines: Vec<String> = rules.map(|rule| format!("-A FORWARD {rule}")).collect();
        plan_forward(&format!("-P FORWARD DROP\n{}", lines.join("\n")))
    }

    #[test]
    fn rules_follow_the_administrators_and_precede_the_default() {
        use ForwardChange::{InsertAt, Keep};
        let (user, docker) = ("-j DOCKER-USER", "-j DOCKER-FORWARD");
        let deny = "-d 169.254.169.254/32 -j REJECT --reject-with icmp-port-unreachable";
        let reject = "-j REJECT --reject-with icmp-host-prohibited";
        let cases: &[(&[&str], ForwardChange)] = &[
            (&[user, docker], InsertAt(3)),
            (&[deny, user, deny, docker, reject], InsertAt(5)),
            (&[user, docker, "own", reject], Keep),
            (&[user, docker, deny, "own"], Keep),
            (&["own", user, docker], InsertAt(3)),
            (&[user, docker, reject, "own"], InsertAt(3)),
            (&[user, docker, "own", "own"], InsertAt(3)),
            // Docker uses nftables.
            (&[], InsertAt(1)),
            (&["own", deny], InsertAt(2)),
            (&[deny, reject], InsertAt(2)),
            (&[deny, "own", reject], Keep),
            (
                &[
                    "-j ufw6-before-forward",
                    "-j ufw6-after-logging-forward",
                    "-j ufw6-reject-forward",
                ],
                InsertAt(2),
            ),
        ];
        for (rules, change) in cases {
            assert_eq!(plan(rules), *change, "{rules:?}");
        }
    }

    #[test]
    fn open_chain_gets_no_rules() {
        assert_eq!(plan_forward("-P FORWARD ACCEPT"), ForwardChange::Keep);
        let left = "-P FORWARD ACCEPT\n-A FORWARD -i skep+ -m comment --comment skep -j ACCEPT";
        assert_eq!(plan_forward(left), ForwardChange::Remove);
    }
}
