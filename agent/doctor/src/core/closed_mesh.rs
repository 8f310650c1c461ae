//! Decides whether a firewall closes all published ports of this node. The agent reports that to the
//! managers. Hosts close single ports, and filter outbound traffic, on purpose. So nothing is reported while
//! any client may reach any port.

use serde_json::Value;
use skep_host::core::iptables::{GATEWAY_BRIDGE, is_docker_bridge};
use skep_host::core::nft::chains;
use skep_model::api::advice::Advice;
use skep_model::{Assignments, PortConfig, PublishMode};
use skep_network::core::ports::{Port, ports_in_mode, protocol_name};
use skep_network::firewall::MESH_FORWARD_CHAIN;
use skep_network::links::core::interfaces::NAME_PREFIX;

use super::firewall_mesh::blocking_rule;
use super::firewall_verdict::{Packet, dropped_by};
use super::iptables::filter_table;

pub fn advice() -> Advice {
    let explanation = format!(
        "to open them, add to that chain, after your bans: oifname \"{GATEWAY_BRIDGE}\" ct status dnat accept. \
         In iptables, that is: -o {GATEWAY_BRIDGE} -m conntrack --ctstate DNAT -j ACCEPT. See the rules"
    );
    Advice::new(explanation, "nft --terse list ruleset")
}

/// Returns the destination ports that the hook `forward` sees. Returns none if the routing mesh has no port,
/// or if some clients do not pass that hook. `proxies_host_ports` is Docker's `iptables=false`.
pub fn forwarded_ports(assignments: &Assignments, proxies_host_ports: bool) -> Vec<Port> {
    let services = assignments.published.values();
    let has_ipv6 = services.clone().any(|service| service.has_ipv6);
    let in_mesh = services.flat_map(|service| ports_in_mode(&service.ports, PublishMode::Ingress));
    let in_mesh = Vec::from_iter(in_mesh);
    let of_tasks = assignments.tasks.values().flat_map(|task| &task.ports);
    let translated = Vec::from_iter(of_tasks.map(|port| PortConfig {
        published_port: port.target_port,
        ..port.clone()
    }));
    let on_host = Vec::from_iter(ports_in_mode(&translated, PublishMode::Host));
    if in_mesh.is_empty() || has_ipv6 || (proxies_host_ports && !on_host.is_empty()) {
        return Vec::new();
    }
    [in_mesh, on_host].concat()
}

/// Describes the problem if all `ports` are closed on all of the host's `interfaces` that face clients.
/// `filters` is the output of `iptables-save -t filter`, for each variant of iptables.
pub fn problem(ruleset: &Value, filters: &[String], interfaces: &[String], ports: &[Port]) -> Option<String> {
    let passes_forward = chains(ruleset)
        .iter()
        .any(|chain| chain.name == MESH_FORWARD_CHAIN);
    let filters = if passes_forward { filters } else { &[] };
    let is_internal = |name: &str| is_docker_bridge(name) || name.starts_with(NAME_PREFIX);
    let mut rule = None;
    for from in interfaces.iter().filter(|name| !is_internal(name)) {
        for port in ports {
            let packet = Packet {
                protocol: protocol_name(port.protocol),
                port: port.number,
                from,
                to: Some(GATEWAY_BRIDGE),
            };
            let in_iptables = |saved: &String| dropped_by(&filter_table(saved, &packet)?, packet.hook());
            rule = Some(blocking_rule(ruleset, &packet).or_else(|| filters.iter().find_map(in_iptables))?);
        }
    }
    rule.map(|rule| format!("the firewall closes all ports of the routing mesh on this node: {rule}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skep_model::{PublishedServiceAssignment, TaskAssignment};

    use super::*;

    /// Port 8080 of the routing mesh, and a host port for each target port.
    fn assignments(host_targets: &[u32]) -> Assignments {
        let port = |published_port, target_port, mode: PublishMode| PortConfig {
            published_port,
            target_port,
            publish_mode: mode.into(),
            ..PortConfig::default()
        };
        let service = PublishedServiceAssignment {
            ports: vec![port(8080, 80, PublishMode::Ingress)],
            ..PublishedServiceAssignment::default()
        };
        let on_host = host_targets
            .iter()
            .map(|target| port(9000, *target, PublishMode::Host));
        let task = TaskAssignment {
            ports: on_host.collect(),
            ..TaskAssignment::default()
        };
        let mut assignments = Assignments::default();
        assignments.published.insert(Default::default(), service);
        assignments.tasks.insert(Default::default(), task);
        assignments
    }

    /// A base chain with the policy drop. `table` is a family and a name.
    fn chain(table: &str, hook: &str, rules: &[Value]) -> Vec<Value> {
        let (family, table) = table.split_once(' ').unwrap();
        let chain = json!({"chain":
            {"family": family, "table": table, "name": "c", "type": "filter", "hook": hook, "policy": "drop"}});
        let rule =
            |expr: &Value| json!({"rule": {"family": family, "table": table, "chain": "c", "expr": expr}});
        [chain].into_iter().chain(rules.iter().map(rule)).collect()
    }

    fn mine(rules: &[Value]) -> Vec<Value> {
        chain("inet mine", "forward", rules)
    }

    fn accept(left: Value, right: Value) -> Value {
        json!([{"match": {"op": "==", "left": left, "right": right}}, {"accept": null}])
    }

    fn accept_key(kind: &str, key: &str, value: &str) -> Value {
        accept(json!({kind: {"key": key}}), json!(value))
    }

    fn accept_field(protocol: &str, field: &str, value: Value) -> Value {
        accept(json!({"payload": {"protocol": protocol, "field": field}}), value)
    }

    /// Checks a host on which the routing mesh passes the firewall.
    fn check(mut objects: Vec<Value>, assignments: &Assignments) -> Option<String> {
        objects.push(json!({"chain": {"family": "ip", "table": "skep_user", "name": "any"}}));
        let interfaces = ["docker0", "docker_gwbridge", "eth0", "eth1", "skep0"].map(String::from);
        let ports = forwarded_ports(assignments, false);
        problem(&json!({"nftables": objects}), &[], &interfaces, &ports)
    }

    #[test]
    fn a_chain_that_admits_no_client_is_reported() {
        let only_outbound = vec![
            accept_key("ct", "state", "established"),
            accept_key("meta", "iifname", "docker*"),
            accept_key("meta", "iifname", "skep*"),
            accept_field("ip", "protocol", json!("icmp")),
        ];
        let other_port = vec![accept_field("tcp", "dport", json!(443))];
        for rules in [Vec::new(), only_outbound, other_port] {
            let found = check(mine(&rules), &assignments(&[80])).unwrap();
            assert!(
                found.ends_with("the policy of chain c in nftables table inet mine"),
                "{found}"
            );
        }
    }

    #[test]
    fn ordinary_firewalls_are_not_reported() {
        let firewalld: Value = serde_json::from_str(include_str!("recorded/firewalld.json")).unwrap();
        let hosts = [
            (
                "the FORWARD policy of Docker or ufw",
                chain("ip filter", "forward", &[]),
            ),
            ("firewalld", firewalld["nftables"].as_array().unwrap().clone()),
            ("closed input", chain("inet mine", "input", &[])),
            ("closed for IPv6", chain("ip6 mine", "forward", &[])),
            (
                "open to Docker's bridges",
                mine(&[accept_key("meta", "oifname", "docker*")]),
            ),
            (
                "closed only for outbound traffic",
                mine(&[accept_key("ct", "status", "dnat")]),
            ),
            (
                "open on one interface",
                mine(&[accept_key("meta", "iifname", "eth1")]),
            ),
            (
                "open to one client",
                mine(&[accept_field("ip", "saddr", json!("192.0.2.1"))]),
            ),
            (
                "one open mesh port",
                mine(&[accept_field("tcp", "dport", json!(8080))]),
            ),
            (
                "one open host port",
                mine(&[accept_field("tcp", "dport", json!(80))]),
            ),
            (
                "ports in a named set",
                mine(&[accept_field("tcp", "dport", json!("@open"))]),
            ),
            ("a program decides", mine(&[json!([{"queue": {"num": 0}}])])),
        ];
        for (name, objects) in hosts {
            assert_eq!(check(objects, &assignments(&[80])), None, "{name}");
        }
    }

    /// Checks a host with the FORWARD policy DROP, and with these rules in `DOCKER-USER`.
    fn check_iptables(skep_chain: &str, rules: &[&str]) -> Option<String> {
        let saved = format!(
            "*filter\n:FORWARD DROP [0:0]\n:DOCKER-USER - [0:0]\n-A FORWARD -j DOCKER-USER
-A FORWARD -d 172.18.0.2/32 ! -o skep0 -m conntrack --ctstate DNAT -m comment --comment skep-mesh -j ACCEPT\n{}",
            String::from_iter(rules.iter().map(|rule| format!("-A DOCKER-USER {rule}\n")))
        );
        let ruleset =
            json!({"nftables": [{"chain": {"family": "ip", "table": "skep_user", "name": skep_chain}}]});
        let ports = forwarded_ports(&assignments(&[80]), false);
        problem(&ruleset, &[saved], &["eth0", "eth1"].map(String::from), &ports)
    }

    #[test]
    fn iptables_is_reported_only_if_it_admits_no_client() {
        let established = "-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT";
        let found = check_iptables(MESH_FORWARD_CHAIN, &[established, "-j DROP"]).unwrap();
        assert!(found.ends_with("iptables -A DOCKER-USER -j DROP"), "{found}");
        // The mesh bypasses FORWARD.
        assert_eq!(check_iptables("skep_admit", &["-j DROP"]), None);
        assert_eq!(check_iptables(MESH_FORWARD_CHAIN, &["-i eth0 -j DROP"]), None);
        for exception in [
            "-j RETURN",
            "-s 10.0.0.0/8 -j RETURN",
            "-p tcp -m tcp --dport 80 -j ACCEPT",
            "-p tcp -m conntrack --ctorigdstport 8080 -j ACCEPT",
            "-m conntrack --ctstate DNAT -j RETURN",
            "-j NFQUEUE --queue-num 0",
        ] {
            assert_eq!(
                check_iptables(MESH_FORWARD_CHAIN, &[exception, "-j DROP"]),
                None,
                "{exception}"
            );
        }
    }

    #[test]
    fn a_table_that_may_be_dormant_is_not_reported() {
        for (flags, is_reported) in [
            (json!("dormant"), false),
            (json!("mine"), false),
            (json!(["dormant", "owner"]), false),
            (json!("owner"), true),
            (json!(["owner", "persist"]), true),
            (Value::Null, true),
        ] {
            let table = json!({"table": {"family": "inet", "name": "mine", "flags": flags}});
            let found = check([vec![table], mine(&[])].concat(), &assignments(&[]));
            assert_eq!(found.is_some(), is_reported, "{flags}");
        }
    }

    #[test]
    fn a_node_without_published_ports_is_not_reported() {
        assert_eq!(check(mine(&[]), &Assignments::default()), None);
    }

    #[test]
    fn clients_that_bypass_the_chain_prevent_the_report() {
        let ports = forwarded_ports(&assignments(&[]), true);
        assert_eq!(ports.len(), 1);
        // With `mesh-firewall = false`, Skep's table is missing.
        let ruleset = json!({"nftables": mine(&[])});
        assert_eq!(problem(&ruleset, &[], &["eth0".to_string()], &ports), None);

        assert!(forwarded_ports(&assignments(&[80]), true).is_empty());
        let mut with_ipv6 = assignments(&[]);
        for service in with_ipv6.published.values_mut() {
            service.has_ipv6 = true;
        }
        assert_eq!(check(mine(&[]), &with_ipv6), None);
    }
}
