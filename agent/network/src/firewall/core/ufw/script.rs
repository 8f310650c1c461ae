//! Builds the chains of the table `skep` that carry out a plan.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::access::core::allow_lists::AddressScope;
use crate::core::netfilter::{DETOUR_ZONE, PREROUTING_ACCESS};
use crate::core::nft_syntax::{accept_rules, family, port_matches, port_set};
use crate::core::ports::Port;
use crate::firewall::core::ruleset::FirewallInputs;
use crate::firewall::core::ufw::plan::{Plan, dialed_network};
use crate::firewall::core::ufw::rules::{Rule, Verdict};
use crate::links::core::interfaces::{ENDPOINT_GROUP, HOST_NAME};

/// Returns the chains; empty if the plan refuses nobody. The node's own processes and containers are exempt. So
/// are the `forwarders`, the hosts of a migration, which hide their clients' addresses.
pub fn chains(plan: &Plan, inputs: &FirewallInputs<'_>, forwarders: &[IpAddr]) -> String {
    let mut script = String::new();
    // The rules of each base chain, with those for a single address first.
    let mut dispatch: BTreeMap<bool, BTreeMap<AddressScope, String>> = BTreeMap::new();
    for (number, (check, targets)) in plan.checks.iter().enumerate() {
        let rules = String::from_iter(plan.rules(check).map(rule));
        script += &format!("\tchain skep_ufw_{number} {{\n{rules}\t}}\n");
        let mut scopes: BTreeMap<AddressScope, BTreeSet<Port>> = BTreeMap::new();
        for target in targets {
            scopes.entry(target.scope).or_default().insert(target.port);
        }
        for (scope, ports) in scopes {
            let rules = dispatch
                .entry(check.is_route)
                .or_default()
                .entry(scope)
                .or_default();
            for ports in port_matches(&ports) {
                *rules += &format!("\t\t{} {ports} goto skep_ufw_{number}\n", scope.destination());
                if scope == AddressScope::V4 {
                    // A node also serves the floating IPs that are on none of its interfaces.
                    *rules += &format!("\t\tct reply zone {DETOUR_ZONE} {ports} goto skep_ufw_{number}\n");
                }
            }
        }
    }
    let not_open = inputs.names.other_input(&inputs.open_bridges);
    let gwbridge = inputs.names.input(inputs.gwbridge.map(|bridge| bridge.ifindex));
    let forwarders = accept_rules("", "saddr", forwarders);
    for (is_route, rules) in dispatch {
        let name = if is_route { "route" } else { "input" };
        let rules = String::from_iter(rules.into_values());
        script += &format!(
            "\tchain skep_ufw_{name} {{
\t\t{PREROUTING_ACCESS}
\t\tct state established,related accept
\t\tiifname {{ \"lo\", \"{HOST_NAME}\" }} accept
\t\tiifgroup {ENDPOINT_GROUP} accept
\t\t{gwbridge} accept
\t\tmeta iifkind \"bridge\" {not_open} accept
{forwarders}{rules}\t}}
"
        );
    }
    script
}

fn rule(rule: &Rule) -> String {
    let interface = |name: &String| match name.strip_suffix('+') {
        Some("") => String::new(),
        Some(prefix) => format!("iifname \"{prefix}*\" "),
        None => format!("iifname \"{name}\" "),
    };
    let conditions = [
        rule.input.as_ref().map(interface),
        rule.source
            .map(|network| format!("{} saddr {network} ", family(network))),
        dialed_network(rule).map(|network| format!("{} daddr {network} ", family(network))),
        port_set(rule.source_ports.iter().cloned().flatten()).map(|ports| format!("th sport {ports} ")),
    ];
    let verdict = match rule.verdict {
        Verdict::Accept => "accept",
        Verdict::Drop => "counter drop",
        Verdict::Reject => "counter reject",
        Verdict::Reset => "meta l4proto tcp counter reject with tcp reset",
    };
    format!(
        "\t\t{}{verdict}\n",
        String::from_iter(conditions.into_iter().flatten())
    )
}
