//! Builds firewall commands that open ports for the other nodes only. The commands use the syntax of the
//! host's firewall tool.

use std::net::Ipv4Addr;

use skep_model::api::advice::Advice;

/// With more nodes than this, the command shows a placeholder instead of their addresses.
const MAX_LISTED_NODES: usize = 20;

/// The tool that manages the firewall.
pub enum Frontend<'a> {
    /// firewalld, with the zone of the interface that faces the other nodes.
    Firewalld(&'a str),
    Ufw,
    Iptables,
    /// An nftables table that the user maintains by hand.
    Nftables(&'a str),
}

/// Says how to open the `closed` protocols and ports to `peers`. A text with a placeholder, or with rules for
/// a file, cannot be pasted, so it is an explanation.
pub fn open_ports(frontend: &Frontend<'_>, peers: &[Ipv4Addr], closed: &[(&str, u16)]) -> Advice {
    let nodes: Vec<String> = peers.iter().map(ToString::to_string).collect();
    if !(1..=MAX_LISTED_NODES).contains(&nodes.len()) {
        let command = for_nodes(frontend, &["ADDRESS".to_string()], closed);
        return format!("for the address of each other node: {command}").into();
    }
    let text = for_nodes(frontend, &nodes, closed);
    match frontend {
        Frontend::Nftables(_) => text.into(),
        Frontend::Firewalld(_) | Frontend::Ufw | Frontend::Iptables => Advice::run(text),
    }
}

fn for_nodes(frontend: &Frontend<'_>, nodes: &[String], closed: &[(&str, u16)]) -> String {
    match frontend {
        Frontend::Firewalld(zone) => {
            let rule = |node: &str, (protocol, port): &(&str, u16)| {
                format!(
                    "--add-rich-rule=\"rule family=ipv4 source address={node} port port={port} protocol={protocol} accept\""
                )
            };
            let rules = |node: &str| {
                let rules: Vec<String> = closed.iter().map(|port| rule(node, port)).collect();
                format!("firewall-cmd --permanent --zone={zone} {}", rules.join(" "))
            };
            format!("{} && firewall-cmd --reload", for_each_node(nodes, rules))
        }
        Frontend::Ufw => for_each_node(nodes, |node| {
            let rule = |protocol: &str, ports: &str| {
                format!("ufw allow from {node} to any port {ports} proto {protocol}")
            };
            by_protocol(closed, rule).join(" && ")
        }),
        Frontend::Iptables => {
            let nodes = nodes.join(",");
            let rule = |protocol: &str, ports: &str| {
                format!("iptables -I INPUT -s {nodes} -p {protocol} -m multiport --dports {ports} -j ACCEPT")
            };
            by_protocol(closed, rule).join(" && ")
        }
        Frontend::Nftables(table) => {
            let nodes = nodes.join(", ");
            let rule = |protocol: &str, ports: &str| {
                format!("ip saddr {{ {nodes} }} {protocol} dport {{ {ports} }} accept")
            };
            let rules = by_protocol(closed, rule).join("; ");
            format!("add to table {table} (often in /etc/nftables.conf): {rules}")
        }
    }
}

fn for_each_node(nodes: &[String], command: impl Fn(&str) -> String) -> String {
    match nodes {
        [node] => command(node),
        nodes => format!("for node in {}; do {}; done", nodes.join(" "), command("$node")),
    }
}

/// A rule for all TCP ports, and one for all UDP ports.
fn by_protocol(closed: &[(&str, u16)], rule: impl Fn(&str, &str) -> String) -> Vec<String> {
    let rules = ["tcp", "udp"].into_iter().filter_map(|protocol| {
        let ports = closed
            .iter()
            .filter(|(port_protocol, _)| *port_protocol == protocol);
        let ports: Vec<String> = ports.map(|(_, port)| port.to_string()).collect();
        (!ports.is_empty()).then(|| rule(protocol, &ports.join(",")))
    });
    rules.collect()
}
