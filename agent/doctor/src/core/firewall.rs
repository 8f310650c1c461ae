//! Finds problems in a host's firewall, for example that ports between nodes are closed, or that containers
//! lack outbound access or DNS. Also warns about `DOCKER-USER` rules that match less than in Swarm, or if the
//! host uses both variants of iptables.

use std::net::Ipv4Addr;

use serde_json::Value;
use skep_host::core::iptables::{GATEWAY_BRIDGE, Listing};
use skep_model::api::advice::Advice;
use skep_model::api::finding::{Finding, FindingId};
use skep_network::core::constants::RESOLVER;
use skep_network::links::core::interfaces::HOST_NAME;

use super::firewall_remedy::{Frontend, open_ports};
use super::firewall_verdict::{Action, Packet, RuleMatch, Table, dropped_by};
use super::{firewall_mesh, iptables, nft};

/// Docker's chain for the user's own rules.
const DOCKER_USER: &str = "DOCKER-USER";
const FIREWALLD: &str = "inet firewalld";
/// The command that makes firewalld trust Skep's interfaces. The agent does the same automatically.
const TRUST_INTERFACES_COMMAND: &str =
    "firewall-cmd --permanent --zone=trusted --add-interface=skep+ && firewall-cmd --reload";

pub struct Facts {
    /// Errors from reading the rules. If there are any, the rules are incomplete.
    pub read_errors: Vec<String>,
    /// The output of `iptables-save`, first for the iptables variant in use (legacy or nft). The other
    /// variant's output follows if it has rules.
    pub saved: Vec<String>,
    /// What `nft --json list ruleset` prints.
    pub ruleset: Value,
    /// The interface that faces the other nodes.
    pub uplink: String,
    /// Protocols and ports on which other nodes reach this one.
    pub ports: Vec<(&'static str, u16)>,
    /// Addresses of the other nodes.
    pub peers: Vec<Ipv4Addr>,
    /// Whether Docker runs, and has therefore installed its rules.
    pub docker_runs: bool,
    /// Whether the agent manages a swarm's network on this host.
    pub is_member: bool,
}

pub fn check(facts: &Facts) -> Vec<Finding> {
    let findings = [
        check_readable(facts),
        check_ports(facts),
        check_forwarding(facts).or_else(|| firewall_mesh::check(&facts.ruleset, &facts.uplink)),
        check_resolver(facts),
        check_docker_user(facts),
        check_iptables_variants(facts),
        firewall_mesh::check_gwbridge(&facts.ruleset),
    ];
    findings.into_iter().flatten().collect()
}

/// Warns if rules could not be read, for example because another version of `nft` has a different output
/// format.
fn check_readable(facts: &Facts) -> Option<Finding> {
    let text = format!(
        "some rules of the firewall cannot be read, so it is unknown whether they block ports: {}",
        facts.read_errors.join("; ")
    );
    let remedy = "run that command by hand, and check that UDP 7946 and 4789, and TCP 2377 on managers, are open to the other nodes";
    (!facts.read_errors.is_empty()).then(|| Finding::warning(FindingId::FirewallUnreadable, text, remedy))
}

/// The tables that the packet traverses, by name. Skips the nftables table that `iptables-save` already
/// covers.
fn tables(facts: &Facts, packet: &Packet<'_>) -> Vec<(String, Table)> {
    let mut tables = Vec::new();
    for saved in &facts.saved {
        tables.extend(iptables::filter_table(saved, packet).map(|table| ("iptables".to_string(), table)));
    }
    let mut nft_tables = nft::tables(&facts.ruleset, packet);
    if !tables.is_empty() {
        nft_tables.remove("ip filter");
    }
    tables.extend(nft_tables);
    tables
}

fn check_ports(facts: &Facts) -> Option<Finding> {
    let mut closed = Vec::new();
    let mut first_drop = None;
    for &(protocol, port) in &facts.ports {
        let packet = Packet {
            protocol,
            port,
            from: &facts.uplink,
            to: None,
        };
        let dropped = tables(facts, &packet)
            .into_iter()
            .find_map(|(name, table)| Some((dropped_by(&table, packet.hook())?, name, table)));
        if let Some(by) = dropped {
            closed.push((protocol, port));
            first_drop.get_or_insert(by);
        }
    }
    let (rule, name, table) = first_drop?;
    let names: Vec<String> = closed
        .iter()
        .map(|(protocol, port)| format!("{} {port}", protocol.to_uppercase()))
        .collect();
    let text = format!(
        "the firewall closes {}, which the nodes of a swarm need to reach each other: {rule}",
        names.join(", ")
    );
    let frontend = match name.as_str() {
        FIREWALLD => Frontend::Firewalld(zone(&table)),
        // Suggest a ufw command only if the table that drops the packet has ufw's chains. A ufw rule cannot
        // override a drop in another table.
        _ if table.contains_key("ufw-user-input") => Frontend::Ufw,
        "iptables" => Frontend::Iptables,
        table => Frontend::Nftables(table),
    };
    let remedy = open_ports(&frontend, &facts.peers, &closed);
    Some(Finding {
        ports: closed.iter().map(|(_, port)| *port).collect(),
        ..Finding::error(FindingId::FirewallPorts, text, remedy)
    })
}

/// Returns the firewalld zone that a packet falls into. `table` already records which rules match that
/// packet.
fn zone(table: &Table) -> &str {
    let zones = table.get("filter_INPUT_ZONES");
    let mut rules = zones.into_iter().flat_map(|chain| &chain.rules);
    let zone = rules.find_map(|rule| match &rule.action {
        Action::Goto(chain) if rule.match_result == RuleMatch::Yes => chain.strip_prefix("filter_IN_"),
        _ => None,
    });
    zone.unwrap_or("public")
}

/// Returns the table and rule that drop a container's packet. Skips the tables to which the agent will add
/// its own accept rules.
///
/// The iptables table is skipped, unless the packet is forwarded and dockerd runs without the chain
/// `DOCKER-USER`. The agent needs that chain for its rules that accept forwarded packets.
///
/// firewalld's table is skipped until the node joins a swarm. After that, the agent should have added its
/// rules.
fn blocking_rule(facts: &Facts, packet: &Packet<'_>) -> Option<(String, String)> {
    let is_managed = |name: &str, table: &Table| match name {
        "iptables" => packet.to.is_none() || table.contains_key(DOCKER_USER) || !facts.docker_runs,
        FIREWALLD => !facts.is_member,
        _ => false,
    };
    let tables = tables(facts, packet);
    let mut others = tables
        .into_iter()
        .filter(|(name, table)| !is_managed(name, table));
    others.find_map(|(name, table)| Some((name, dropped_by(&table, packet.hook())?)))
}

fn check_forwarding(facts: &Facts) -> Option<Finding> {
    let blocking = |from| {
        let packet = Packet {
            protocol: "tcp",
            port: 443,
            from,
            to: Some(&facts.uplink),
        };
        blocking_rule(facts, &packet)
    };
    // The bridge may not exist yet. Docker puts it into a zone of firewalld when it creates the bridge.
    let from_bridge = blocking(GATEWAY_BRIDGE).filter(|(name, _)| name != FIREWALLD);
    let (name, rule) = from_bridge.or_else(|| blocking(HOST_NAME))?;
    let text = format!("the firewall blocks outbound traffic from containers on overlay networks: {rule}");
    let remedy = match name.as_str() {
        "iptables" => {
            let explanation = "let Docker keep its rules (its option iptables); see the chain";
            Advice::new(explanation, "iptables -S FORWARD").or_last_resort(
                "if Docker must not change the rules, forward all packets",
                "the filtering of forwarded packets",
                "iptables -P FORWARD ACCEPT",
            )
        }
        FIREWALLD => Advice::run(TRUST_INTERFACES_COMMAND),
        table => format!(
            "add to table {table}: iifname \"{GATEWAY_BRIDGE}\" accept; iifname \"skep*\" accept; oifname \"skep*\" ct state established,related accept; oifname \"skep*\" ct status dnat accept; oifname \"{GATEWAY_BRIDGE}\" ct state established,related accept; oifname \"{GATEWAY_BRIDGE}\" ct status dnat accept"
        ).into(),
    };
    Some(Finding::error(FindingId::FirewallForward, text, remedy))
}

/// Checks that containers can reach the resolver on their node.
fn check_resolver(facts: &Facts) -> Option<Finding> {
    let packet = Packet {
        protocol: "udp",
        port: 53,
        from: HOST_NAME,
        to: None,
    };
    let (name, rule) = blocking_rule(facts, &packet)?;
    let text = format!("the firewall blocks DNS queries from containers on overlay networks: {rule}");
    let remedy = match name.as_str() {
        FIREWALLD => Advice::run(TRUST_INTERFACES_COMMAND),
        table => format!(
            "add to table {table} (often in /etc/nftables.conf): iifname \"skep*\" ip daddr {RESOLVER} accept"
        )
        .into(),
    };
    Some(Finding::error(FindingId::FirewallDns, text, remedy))
}

/// Warns about `DOCKER-USER` rules that match less than in Swarm. In the routing mesh, the chain
/// sees only the first packet of a TCP connection.
fn check_docker_user(facts: &Facts) -> Option<Finding> {
    const NEED_WHOLE_CONNECTIONS: [&str; 3] = ["connlimit", "connbytes", "string"];
    let listings = Vec::from_iter(facts.saved.iter().map(|saved| Listing::parse(saved)));
    let rules = listings
        .iter()
        .flat_map(|listing| listing.rules("filter", DOCKER_USER));
    let found = rules.filter(|rule| {
        rule.values("-m")
            .any(|name| NEED_WHOLE_CONNECTIONS.contains(&name))
    });
    let found = Vec::from_iter(found.map(ToString::to_string));
    if found.is_empty() {
        return None;
    }
    let text = format!(
        "these iptables rules match fewer packets than in Swarm: {}",
        found.join("; ")
    );
    let remedy = "rules that count or read connections apply only to ports with mode=host";
    Some(Finding::warning(FindingId::DockerUser, text, remedy))
}

fn check_iptables_variants(facts: &Facts) -> Option<Finding> {
    (facts.saved.len() > 1).then(|| {
        Finding::warning(
            FindingId::IptablesVariants,
            "there are rules of both variants of iptables, legacy and nft: packets must pass both, and each command shows only its own",
            Advice::new("choose one with 'update-alternatives --config iptables', and then reboot. See the legacy rules", "iptables-legacy-save"),
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn facts(saved: &str, ruleset: Value) -> Facts {
        Facts {
            read_errors: Vec::new(),
            saved: vec![saved.to_string()],
            ruleset,
            uplink: "eth0".to_string(),
            ports: vec![("tcp", 2377), ("udp", 4789), ("udp", 7946)],
            peers: vec![Ipv4Addr::new(10, 0, 0, 2), Ipv4Addr::new(10, 0, 0, 3)],
            docker_runs: true,
            is_member: true,
        }
    }

    fn only(facts: &Facts) -> Finding {
        let mut found = check(facts);
        assert_eq!(found.len(), 1, "{found:?}");
        found.remove(0)
    }

    const DOCKER: &str = "*filter\n:INPUT ACCEPT [0:0]\n:FORWARD DROP [0:0]\n:DOCKER-USER - [0:0]\n\
                          -A FORWARD -j DOCKER-USER\n-A DOCKER-USER -i skep+ -m comment --comment skep -j ACCEPT\n\
                          -A DOCKER-USER -j RETURN\nCOMMIT";

    #[test]
    fn remedy_matches_firewall_frontend() {
        assert!(check(&facts(DOCKER, json!({}))).is_empty());
        let closed = DOCKER.replace(":INPUT ACCEPT", ":INPUT DROP");
        let found = only(&facts(&closed, json!({})));
        assert!(
            found.text.contains("closes TCP 2377, UDP 4789, UDP 7946,"),
            "{found:?}"
        );
        assert_eq!(
            found.advice.command,
            "iptables -I INPUT -s 10.0.0.2,10.0.0.3 -p tcp -m multiport --dports 2377 -j ACCEPT && \
             iptables -I INPUT -s 10.0.0.2,10.0.0.3 -p udp -m multiport --dports 4789,7946 -j ACCEPT"
        );
        let alone = Facts {
            peers: Vec::new(),
            ports: vec![("udp", 4789)],
            ..facts(&closed, json!({}))
        };
        assert_eq!(
            only(&alone).advice.explanation,
            "for the address of each other node: iptables -I INPUT -s ADDRESS -p udp -m multiport --dports 4789 -j ACCEPT"
        );
    }

    /// The rules that ufw 0.36.2 and firewalld 1.3.3 install. Both allow SSH.
    #[test]
    fn suggests_ufw_and_firewalld_commands() {
        let ufw = only(&Facts {
            docker_runs: false,
            ..facts(include_str!("recorded/ufw.txt"), json!({}))
        });
        assert_eq!(
            ufw.advice.command,
            "for node in 10.0.0.2 10.0.0.3; do ufw allow from $node to any port 2377 proto tcp && \
             ufw allow from $node to any port 4789,7946 proto udp; done"
        );
        let firewalld = serde_json::from_str(include_str!("recorded/firewalld.json")).unwrap();
        let found = check(&Facts {
            ports: vec![("udp", 4789)],
            peers: vec![Ipv4Addr::new(10, 0, 0, 2)],
            ..facts(DOCKER, firewalld)
        });
        let remedies: Vec<&str> = found
            .iter()
            .map(|finding| finding.advice.command.as_str())
            .collect();
        let expected = [
            "firewall-cmd --permanent --zone=public --add-rich-rule=\"rule family=ipv4 source address=10.0.0.2 port port=4789 protocol=udp accept\" && firewall-cmd --reload",
            TRUST_INTERFACES_COMMAND,
            TRUST_INTERFACES_COMMAND,
        ];
        assert_eq!(remedies, expected);
        let closes = |found: Vec<Finding>| found.iter().any(|finding| finding.id == FindingId::FirewallPorts);
        let only_ssh = Facts {
            ports: vec![("tcp", 22)],
            ..facts(include_str!("recorded/ufw.txt"), json!({}))
        };
        assert!(!closes(check(&only_ssh)));
    }

    #[test]
    fn ufw_is_not_suggested_for_other_tables() {
        let chain = json!({"family": "inet", "table": "mine", "name": "input", "type": "filter", "hook": "input", "policy": "drop"});
        let ruleset = json!({"nftables": [{"chain": chain}]});
        // ufw allows this port.
        let mut host = Facts {
            ports: vec![("tcp", 22)],
            ..facts(include_str!("recorded/ufw.txt"), ruleset)
        };
        let remedy = check_ports(&host).unwrap().advice.explanation;
        assert!(remedy.starts_with("add to table inet mine "), "{remedy}");

        // The other variant of iptables drops the packet.
        host.saved.push("*filter\n:INPUT DROP [0:0]\nCOMMIT".to_string());
        let remedy = check_ports(&host).unwrap().advice.to_string();
        assert!(!remedy.contains("ufw"), "{remedy}");
    }

    #[test]
    fn firewalld_need_not_trust_interfaces_before_join() {
        let firewalld = serde_json::from_str(include_str!("recorded/firewalld.json")).unwrap();
        let found = only(&Facts {
            is_member: false,
            ..facts(DOCKER, firewalld)
        });
        assert_eq!(found.id, FindingId::FirewallPorts);
    }

    #[test]
    fn user_table_must_allow_container_traffic() {
        let chain = |hook: &str| {
            let chain = json!({"family": "inet", "table": "filter", "name": hook, "type": "filter", "hook": hook, "policy": "drop"});
            json!({"chain": chain})
        };
        let ruleset = json!({"nftables": [chain("input"), chain("forward")]});
        let found = check(&facts(DOCKER, ruleset));
        let names: Vec<&str> = found.iter().map(|finding| finding.id.as_str()).collect();
        assert_eq!(names, ["firewall-ports", "firewall-forward", "firewall-dns"]);
        assert!(
            found[2].advice.explanation.contains("table inet filter")
                && found[2]
                    .advice
                    .explanation
                    .ends_with("iifname \"skep*\" ip daddr 169.254.1.53 accept"),
            "{found:?}"
        );
    }

    #[test]
    fn unreadable_rules_do_not_abort_check() {
        let found = only(&Facts {
            read_errors: vec!["iptables-save: table `filter' is incompatible".to_string()],
            ..facts(DOCKER, json!({}))
        });
        assert_eq!(found.id, FindingId::FirewallUnreadable);
    }

    #[test]
    fn a_forward_policy_matters_where_docker_has_no_chain() {
        let without = "*filter\n:FORWARD DROP [0:0]\nCOMMIT";
        assert_eq!(only(&facts(without, json!({}))).id, FindingId::FirewallForward);
        let stopped = Facts {
            docker_runs: false,
            ..facts(without, json!({}))
        };
        assert!(check(&stopped).is_empty());
    }

    #[test]
    fn only_rules_that_match_less_than_in_swarm_are_named() {
        let named = |rules: &[&str]| {
            let lines = Vec::from_iter(rules.iter().map(|rule| format!("-A DOCKER-USER {rule}")));
            check_docker_user(&facts(&lines.join("\n"), json!({}))).map(|found| found.text)
        };
        assert_eq!(named(&["-i eth0 -p tcp -m tcp --dport 5432 -j DROP"]), None);
        let limit = "-p tcp -m connlimit --connlimit-above 2 -j REJECT";
        assert!(named(&[limit]).is_some_and(|text| text.ends_with(limit)));
    }
}
