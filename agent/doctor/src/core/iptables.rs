//! Reads the `filter` table in the output of `iptables-save`. Finds the rules that match a given packet, and
//! their actions.

use skep_host::core::iptables::{ListedRule, Listing};

use super::firewall_verdict::{Action, Chain, Packet, Rule, RuleMatch, Table, match_interface};

/// Parses the `filter` table, and records for each rule whether it matches `packet`. Returns `None` if the
/// text has no such table.
pub fn filter_table(saved: &str, packet: &Packet<'_>) -> Option<Table> {
    let mut table = Table::new();
    for listed in Listing::parse(saved).table("filter") {
        let name = &listed.name;
        let chain = Chain {
            hook: listed.policy.is_some().then(|| name.to_lowercase()),
            drop_policy: listed
                .has_drop_policy()
                .then(|| format!("iptables -P {name} DROP")),
            rules: listed
                .rules
                .iter()
                .map(|rule| match_rule(name, rule, packet))
                .collect(),
        };
        table.insert(name.clone(), chain);
    }
    (!table.is_empty()).then_some(table)
}

fn match_rule(chain: &str, rule: &ListedRule, packet: &Packet<'_>) -> Rule {
    let mut words = rule.words().into_iter().peekable();
    let mut match_result = RuleMatch::Yes;
    let mut action = Action::Continue;
    let mut is_inverted = false;
    while let Some(word) = words.next() {
        if word == "!" {
            is_inverted = true;
            continue;
        }
        if !word.starts_with('-') {
            continue;
        }
        let value = words.peek().copied().unwrap_or_default();
        if word == "-j" || word == "-g" {
            action = match value {
                // The program behind a queue may accept the packet.
                "ACCEPT" | "NFQUEUE" => Action::Accept,
                "DROP" | "REJECT" => Action::Drop,
                "RETURN" => Action::Return,
                chain if word == "-g" => Action::Goto(chain.to_string()),
                chain => Action::Jump(chain.to_string()),
            };
            // The remaining options belong to the target.
            break;
        }
        match_result = match_result.min(match_option(word, value, packet).invert_if(is_inverted));
        is_inverted = false;
    }
    Rule {
        match_result,
        action,
        text: format!("iptables -A {chain} {rule}"),
    }
}

fn match_option(option: &str, value: &str, packet: &Packet<'_>) -> RuleMatch {
    match option {
        "-m" | "--comment" => RuleMatch::Yes,
        "-p" => RuleMatch::from_bool(value == packet.protocol || value == "all"),
        "--dport" | "--dports" => {
            RuleMatch::from_bool(value.split(',').any(|range| has_port(range, packet.port)))
        }
        "-i" => match_interface(value, packet.from),
        "-o" => packet.to.map_or(RuleMatch::No, |to| match_interface(value, to)),
        "--ctstate" | "--state" => {
            let has_state = |state: &str| state == "NEW" || state == "DNAT" && packet.is_dnat();
            RuleMatch::from_bool(value.split(',').any(has_state))
        }
        "--dst-type" if packet.to.is_none() => RuleMatch::from_bool(value == "LOCAL"),
        _ => RuleMatch::Maybe,
    }
}

/// Whether `range` contains the port. The range is one port, or `first:last` with optional ends.
fn has_port(range: &str, port: u16) -> bool {
    let (first, last) = range.split_once(':').unwrap_or((range, range));
    let starts_before = first.is_empty() || first.parse::<u16>().is_ok_and(|first| first <= port);
    let ends_after = last.is_empty() || last.parse::<u16>().is_ok_and(|last| port <= last);
    starts_before && ends_after
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::firewall_verdict::dropped_by;

    /// The rules that ufw 0.36.2 installs. They allow SSH.
    const UFW: &str = include_str!("recorded/ufw.txt");

    fn dropped(saved: &str, protocol: &str, port: u16) -> Option<String> {
        let packet = Packet {
            protocol,
            port,
            from: "eth0",
            to: None,
        };
        dropped_by(&filter_table(saved, &packet).unwrap(), "input")
    }

    #[test]
    fn drop_policy_admits_only_accepted_ports() {
        assert_eq!(dropped(UFW, "tcp", 22), None);
        assert_eq!(
            dropped(UFW, "tcp", 2377).as_deref(),
            Some("iptables -P INPUT DROP")
        );
        assert!(dropped(UFW, "udp", 22).is_some());
        let opened = UFW.replace(
            "-A ufw-user-input",
            "-A ufw-user-input -p udp -m multiport --dports 4789,7940:7950 -j ACCEPT\n-A ufw-user-input",
        );
        assert_eq!(
            (dropped(&opened, "udp", 4789), dropped(&opened, "udp", 7946)),
            (None, None)
        );
        assert!(dropped(&opened, "udp", 7951).is_some());
        // The other nodes may be in the allowed range.
        let from = "-A ufw-user-input -s 10.0.0.0/8 -j ACCEPT\n-A ufw-user-input";
        assert_eq!(
            dropped(&UFW.replace("-A ufw-user-input", from), "tcp", 2377),
            None
        );
    }

    #[test]
    fn exclamation_mark_negates_match() {
        let saved = "*filter\n:INPUT ACCEPT [0:0]\n-A INPUT ! -i lo -p tcp -m tcp --dport 2377 -j REJECT --reject-with x\nCOMMIT";
        assert!(dropped(saved, "tcp", 2377).is_some_and(|rule| rule.contains("! -i lo")));
        assert_eq!(dropped(&saved.replace("lo", "eth0"), "tcp", 2377), None);
        assert!(
            filter_table(
                "*nat\nCOMMIT",
                &Packet {
                    protocol: "tcp",
                    port: 1,
                    from: "",
                    to: None
                }
            )
            .is_none()
        );
    }
}
