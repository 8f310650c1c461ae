//! Tests which rules count, which ports they restrict, and where the accept rule goes.

use std::sync::Arc;

use skep_ebpf_loader::{Protocol, backend_rows};

use super::*;

const ADDRESS: Ipv4Addr = Ipv4Addr::new(172, 18, 0, 2);
const NONE: PublishedFlags = PublishedFlags::empty();

fn has_rules(text: &str) -> bool {
    super::has_rules(&ListedChain::parse(text).rules)
}

fn plan_accept(text: &str, has_chain: bool, address: Option<Ipv4Addr>) -> AcceptChange {
    super::plan_accept(&ListedChain::parse(text), has_chain, address)
}

fn entry(published_port: u16, flags: PublishedFlags, allowed: &[&str]) -> PublishedEntry {
    PublishedEntry {
        protocol: Protocol::Tcp,
        published_port,
        target_port: 80,
        seed: 0,
        rows_log2: 0,
        algorithm: backend_rows::ALGORITHM,
        ingress_vni: 0,
        flags,
        floating_ip: None,
        allowed: allowed.iter().map(|text| text.parse().unwrap()).collect(),
        tasks: Arc::new([]),
    }
}

fn restricted(has_ipv4_rules: bool, has_ipv6_rules: bool) -> (Tables, Vec<Problem>) {
    let entries = vec![
        entry(80, NONE, &[]),
        entry(81, NONE, &["fd00::/8"]),
        entry(82, PublishedFlags::HOST, &[]),
    ];
    let mut tables = Tables {
        published: entries.clone(),
        published_v6: entries,
        ..Tables::default()
    };
    let rules = DockerUser {
        has_ipv4_rules,
        has_ipv6_rules,
        ..DockerUser::default()
    };
    let problems = restrict_ports(&mut tables, rules);
    (tables, problems)
}

fn flags(entries: &[PublishedEntry]) -> Vec<PublishedFlags> {
    entries.iter().map(|entry| entry.flags).collect()
}

#[test]
fn only_rules_that_may_refuse_count() {
    let migration = iptables_rules::forwarded_rule().join(" ");
    let listed = format!("-N DOCKER-USER\n-A DOCKER-USER {migration}\n-A DOCKER-USER -j RETURN\n");
    assert!(!has_rules(&listed));
    assert!(has_rules(&format!(
        "{listed}-A DOCKER-USER -j ufw-user-forward\n"
    )));
}

#[test]
fn ipv4_rules_apply_to_the_ports_of_the_mesh() {
    let (tables, problems) = restricted(true, false);
    assert_eq!(
        flags(&tables.published),
        [
            PublishedFlags::DOCKER_USER,
            PublishedFlags::DOCKER_USER,
            PublishedFlags::HOST
        ]
    );
    assert_eq!(flags(&tables.published_v6), [NONE, NONE, PublishedFlags::HOST]);
    assert!(problems.is_empty(), "{problems:?}");
}

#[test]
fn table_exists_while_there_are_ipv4_rules() {
    let text = |has_ipv4_rules| {
        let rules = DockerUser {
            has_ipv4_rules,
            has_ipv6_rules: true,
            ..DockerUser::default()
        };
        script(&Tables::default(), rules, 1)
    };
    assert!(text(true).contains("dnat to 172.18.0.2"));
    assert_eq!(text(false), removal_script());
}

#[test]
fn ipv6_rules_close_the_ports_without_an_allow_list() {
    let (tables, problems) = restricted(false, true);
    assert_eq!(
        flags(&tables.published_v6),
        [PublishedFlags::DOCKER_USER, NONE, PublishedFlags::HOST]
    );
    assert_eq!(flags(&tables.published), [NONE, NONE, PublishedFlags::HOST]);
    assert_eq!(problems.len(), 1);
    assert!(
        problems[0].text.starts_with("port 80/tcp refuses"),
        "{problems:?}"
    );
}

#[test]
fn ingress_address_is_routed_to_the_bridge() {
    for (bridge, expected) in [
        ("172.19.0.1/16", "172.19.0.2"),
        ("172.19.0.2/16", "172.19.0.0"),
        ("172.19.0.1/28", "172.19.0.0"),
    ] {
        let address = ingress_address(Some(bridge.parse().unwrap()));
        assert_eq!(address.to_string(), expected, "{bridge}");
    }
}

#[test]
fn accept_rule_directly_follows_the_administrators_rules() {
    // The rule as iptables prints it.
    let own =
        "-d 172.18.0.2/32 ! -o skep0 -m conntrack --ctstate DNAT -m comment --comment skep-mesh -j ACCEPT";
    let quoted = own.replace("skep-mesh", "\"skep-mesh\"");
    let outdated = own.replace("172.18.", "172.19.");
    let (user, docker) = ("-j DOCKER-USER", "-j DOCKER-FORWARD");
    let plan = |rules: &[&str], address: Option<Ipv4Addr>| {
        let forward = format!("-P FORWARD DROP\n-A FORWARD {}", rules.join("\n-A FORWARD "));
        let change = plan_accept(&forward, true, address);
        (
            change.stale.len(),
            change.missing.first().map(|(number, _)| *number),
        )
    };
    let address = Some(ADDRESS);
    assert_eq!(plan(&[user, docker], address), (0, Some(2)));
    assert_eq!(plan(&[user, own, docker], address), (0, None));
    assert_eq!(plan(&[user, quoted.as_str(), docker], address), (0, None));
    assert_eq!(plan(&[user, docker, own], address), (1, Some(2)));
    assert_eq!(plan(&[own, "-j ts-forward", user], address), (1, Some(3)));
    assert_eq!(plan(&[user, own, own], address), (2, Some(2)));
    assert_eq!(plan(&[user, outdated.as_str()], address), (1, Some(2)));
    assert_eq!(plan(&[own, docker], address), (1, Some(1)));
    assert_eq!(plan(&[user, own], None), (1, None));
}

#[test]
fn without_docker_user_the_accept_rule_overrides_only_the_default() {
    let accept = accept_rule(ADDRESS).join(" ");
    let own = iptables_rules::Chain::Forward.rules()[0].join(" ");
    let (accept, own, ban) = (accept.as_str(), own.as_str(), "-s 192.0.2.1/32 -j DROP");
    let cases: &[(&str, &[&str], Option<usize>)] = &[
        ("ACCEPT", &[], None),
        ("DROP", &[], Some(1)),
        ("ACCEPT", &[ban, "-j REJECT"], Some(2)),
        ("DROP", &[accept, ban, own], Some(2)),
        ("DROP", &[ban, accept, own], None),
    ];
    for (policy, rules, number) in cases {
        let lines = String::from_iter(rules.iter().map(|rule| format!("\n-A FORWARD {rule}")));
        let change = plan_accept(&format!("-P FORWARD {policy}{lines}"), false, Some(ADDRESS));
        assert_eq!(change.missing.first().map(|(at, _)| *at), *number, "{rules:?}");
    }
}

#[test]
fn own_jump_stands_in_for_dockers() {
    let (jump, accept) = (jump_rule(ADDRESS), accept_rule(ADDRESS));
    let empty = "-P FORWARD ACCEPT";
    let added = plan_accept(empty, true, Some(ADDRESS));
    assert_eq!(added.missing, [(1, jump.clone()), (2, accept.clone())]);

    let own = format!("-A FORWARD {}\n-A FORWARD {}", jump.join(" "), accept.join(" "));
    assert_eq!(plan_accept(&own, true, Some(ADDRESS)), AcceptChange::default());
    // Only Docker's jump shows that dockerd has set the chain's policy.
    assert_eq!(
        iptables_rules::first_filter(&ListedChain::parse(&own)),
        Some(iptables_rules::Chain::Forward)
    );

    let with_docker = format!("-A FORWARD -j DOCKER-USER\n{own}");
    let replaced = plan_accept(&with_docker, true, Some(ADDRESS));
    assert_eq!(replaced.stale, [accept.clone(), jump]);
    assert_eq!(replaced.missing, [(2, accept)]);
}
