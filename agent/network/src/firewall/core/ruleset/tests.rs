//! Tests the order and the presence of the rules for published ports.

use super::*;

#[test]
fn ports_become_rules_for_bridged_containers() {
    let port = |protocol, number| Port { protocol, number };
    let ports = BTreeSet::from([
        port(Protocol::Tcp, 8080),
        port(Protocol::Tcp, 80),
        port(Protocol::Udp, 53),
    ]);
    let inputs = FirewallInputs::with_ports(&ports);
    let script = script(&inputs);
    for destination in [TO_HOST, &is_confined()] {
        for ports in ["tcp dport { 80, 8080 }", "udp dport { 53 }"] {
            let rule = format!("{destination} {ports} dnat ip to 169.254.1.1");
            assert_eq!(script.matches(&rule).count(), 1, "{rule}");
        }
    }
    assert!(script.contains("snat ip to 192.0.2.1"));
}

#[test]
fn dedicated_address_serves_only_its_ports() {
    let address = Ipv4Addr::new(192, 0, 2, 50);
    let placeholder = Ipv4Addr::new(169, 254, 2, 7);
    let ports = BTreeSet::from([Port {
        protocol: Protocol::Tcp,
        number: 80,
    }]);
    let inputs = FirewallInputs {
        dedicated: vec![DedicatedPort {
            address,
            placeholder,
            port: Port {
                protocol: Protocol::Tcp,
                number: 443,
            },
        }],
        ..FirewallInputs::with_ports(&ports)
    };
    let script = script(&inputs);
    let at = |rule: &str| script.find(rule).unwrap_or_else(|| panic!("{rule} in {script}"));
    let own = at("ip daddr 192.0.2.50 tcp dport { 443 } dnat ip to 169.254.2.7");
    let nothing_else = at("ip daddr 192.0.2.50 accept");
    let shared = at("tcp dport { 80 } dnat ip to 169.254.1.1");
    assert!(own < nothing_else && nothing_else < shared, "{script}");
}

#[test]
fn nothing_published_leaves_only_the_rule_for_redirected_sockets() {
    let ports = BTreeSet::new();
    let inputs = FirewallInputs::with_ports(&ports);
    let script = script(&inputs);
    assert_eq!(script.matches("dnat ip").count(), 1, "{script}");
    assert!(
        script.contains("ip daddr 169.254.1.1 dnat ip to 192.0.2.1"),
        "{script}"
    );
}
