//! Tests which rules count, with the real nft and both variants of iptables.

use std::process::Command;

use nix::sched::{CloneFlags, unshare};

use super::*;
use crate::firewall::core::docker_user::{accept_rule, ingress_address, jump_rule};
use crate::firewall::core::iptables_rules::{Chain, forwarded_rule};

/// The rules of Docker 28 with a bridge container, and ufw's position. `$IPT` is a variant of iptables.
const DOCKER: &str = "$IPT -N DOCKER-USER; $IPT -N DOCKER-FORWARD; $IPT -N other
    $IPT -P FORWARD DROP; $IPT -A DOCKER-USER -j RETURN; $IPT -A other -s 192.0.2.1 -j DROP
    $IPT -A FORWARD -j DOCKER-USER; $IPT -A FORWARD -j DOCKER-FORWARD; $IPT -A FORWARD -j other
    $IPT -t raw -A PREROUTING -d 172.17.0.2 ! -i docker0 -j DROP
    $IPT -t raw -A PREROUTING -d 127.0.0.1 ! -i lo -p tcp --dport 8080 -j DROP
    $IPT -t nat -A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE";

/// Runs the script in new network and mount namespaces, and searches its firewall.
fn search_after(script: &str) -> Search {
    let search_inside = || {
        unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).unwrap();
        let output = Command::new("sh").args(["-ec", script]).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.unwrap().block_on(search())
    };
    std::thread::scope(|scope| scope.spawn(search_inside).join().unwrap())
}

/// Checks that the search names `chain`, or finds nothing if that is empty.
fn expect(script: &str, chain: &str) {
    match search_after(script) {
        Search::NoRules if chain.is_empty() => {}
        Search::Rules(text) if text.starts_with(&format!("chain {chain} in ")) => {}
        other => panic!("{other:?} after {script}"),
    }
}

#[test]
#[ignore = "needs root"]
fn iptables_rules_count_by_their_position() {
    let address = ingress_address(None);
    let own = [
        Chain::Forward.rules(),
        vec![accept_rule(address), jump_rule(address)],
    ]
    .concat();
    let mut own = Vec::from_iter(
        own.iter()
            .map(|rule| format!("$IPT -I FORWARD {}", rule.join(" "))),
    );
    own.push(format!("$IPT -I DOCKER-USER {}", forwarded_rule().join(" ")));
    let own = own.join("\n");
    for variant in ["iptables-nft", "iptables-legacy"] {
        for (script, chain) in [
            ("", ""),
            (own.as_str(), ""),
            (
                "$IPT -I FORWARD -i docker0 -o docker0 -j ACCEPT; $IPT -I FORWARD -j DOCKER-FORWARD",
                "",
            ),
            ("$IPT -A INPUT -j other; $IPT -t raw -A OUTPUT -j DROP", ""),
            // Skep's own jump then comes first.
            ("$IPT -D FORWARD -j DOCKER-USER", ""),
            (
                "$IPT -D FORWARD -j DOCKER-USER; $IPT -F DOCKER-USER; $IPT -X DOCKER-USER",
                "FORWARD",
            ),
            ("$IPT -I FORWARD -j other", "FORWARD"),
            ("$IPT -I FORWARD -s 192.0.2.1 -j RETURN", "FORWARD"),
            ("$IPT -I DOCKER-USER -s 192.0.2.1 -j RETURN", "DOCKER-USER"),
            (
                "$IPT -t raw -A PREROUTING -d 192.0.2.1 ! -i eth1 -j DROP",
                "PREROUTING",
            ),
            (
                "$IPT -t raw -A PREROUTING -d 192.0.2.1 ! -i docker0 -p tcp -j DROP",
                "PREROUTING",
            ),
            (
                "$IPT -t raw -A PREROUTING ! -d 172.17.0.2 ! -i docker0 -j DROP",
                "PREROUTING",
            ),
            ("$IPT -t mangle -P FORWARD DROP", "FORWARD"),
            (
                "$IPT -t mangle -A POSTROUTING -j MARK --set-mark 1",
                "POSTROUTING",
            ),
        ] {
            expect(&format!("IPT={variant}\n{DOCKER}\n{script}"), chain);
        }
    }
}

#[test]
#[ignore = "needs root"]
fn nftables_rules_count_by_their_position() {
    for (table, base_chain, counts) in [
        (
            "inet t",
            "filter hook forward priority 0; ip saddr @bad jump logdrop",
            true,
        ),
        (
            "ip t",
            "filter hook prerouting priority 0; ip saddr vmap { 192.0.2.1 : drop }",
            true,
        ),
        ("inet t", "filter hook forward priority 500; policy drop", true),
        ("ip t", "filter hook postrouting priority 0; counter", true),
        (
            "netdev t",
            "filter hook ingress device lo priority 0; counter",
            true,
        ),
        ("bridge t", "filter hook input priority 0; counter", true),
        ("inet skeptic", "filter hook forward priority 0; counter", true),
        ("inet t", "filter hook forward priority 0; policy accept", false),
        ("inet t", "filter hook input priority 0; policy drop", false),
        ("inet t", "filter hook output priority 0; policy drop", false),
        ("ip6 t", "filter hook forward priority 0; policy drop", false),
        ("bridge t", "filter hook forward priority 0; policy drop", false),
        ("ip t", "nat hook prerouting priority 0; counter", false),
        ("inet firewalld", "filter hook forward priority 10; reject", false),
        ("inet skep", "filter hook forward priority 0; counter", false),
    ] {
        let script = format!(
            "nft 'table {table} {{
                set bad {{ type ipv4_addr; }}
                chain logdrop {{ drop; }}
                chain base {{ type {base_chain}; }}
            }}'"
        );
        expect(&script, if counts { "base" } else { "" });
    }
}

#[test]
#[ignore = "needs root"]
fn dockers_nftables_backend_must_accept_the_detour() {
    let script = |verdict: &str| {
        format!(
            "nft 'table ip docker-bridges {{
                chain filter-FORWARD {{ type filter hook forward priority 0; counter; }}
                chain filter-forward-in__docker_gwbridge {{ ct state established accept; counter {verdict}; }}
            }}'
            iptables-nft -A FORWARD -s 192.0.2.1 -j DROP"
        )
    };
    assert_eq!(
        search_after(&script("drop")),
        Search::ClosedByDocker { has_rules: true }
    );
    expect(&script("accept"), "FORWARD");
}

#[test]
#[ignore = "needs root"]
fn rules_that_cannot_be_listed_count() {
    for (replacement, program) in [
        ("false", "nft"),
        ("true", "nft"),
        ("false", "iptables-legacy-save"),
    ] {
        let found = search_after(&format!(
            "iptables-legacy -S; mount --make-rprivate /
            mount --bind /bin/{replacement} $(command -v {program})"
        ));
        assert!(
            matches!(&found, Search::Rules(text) if text.starts_with("cannot list")),
            "{program}: {found:?}"
        );
    }
}
