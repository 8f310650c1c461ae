//! Tests of the lookup rules, and the properties that hold for every table.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use proptest::prelude::*;

use super::*;

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn zone(name: &str, names: &[(&str, &[&str])], reverse: &[(&str, &str)]) -> Zone {
    Zone {
        name: name.into(),
        names: names
            .iter()
            .map(|(name, addresses)| ((*name).into(), addresses.iter().map(|text| ip(text)).collect()))
            .collect(),
        reverse: reverse
            .iter()
            .map(|(address, name)| (ip(address), (*name).into()))
            .collect(),
        ..Default::default()
    }
}

fn client(networks: &[&str], internal_only: bool) -> Client {
    Client {
        networks: networks.iter().map(|id| (*id).into()).collect(),
        internal_only,
        ..Client::default()
    }
}

fn table() -> Table {
    let app = zone(
        "app",
        &[
            ("web", &["10.0.1.2"]),
            ("tasks.web", &["10.0.1.3", "10.0.1.4", "10.0.1.5", "10.0.1.6"]),
            ("both", &["10.0.1.9", "fd00::9"]),
            ("idle", &[]),
        ],
        &[("10.0.1.3", "web.1.abc")],
    );
    let back = zone("back.end", &[("web", &["10.0.2.2"]), ("db", &["10.0.2.3"])], &[]);
    Table {
        clients: BTreeMap::from([
            (ip("10.0.1.3"), client(&["a", "b"], false)),
            (ip("10.0.2.7"), client(&["b"], true)),
        ]),
        networks: BTreeMap::from([("a".into(), app), ("b".into(), back)]),
    }
}

fn resolve(from: &str, name: &str, kind: QueryKind) -> LookupResult {
    lookup(
        &table(),
        ip(from),
        &TableQuery::Name {
            name: name.into(),
            kind,
        },
        0,
    )
}

fn addresses(texts: &[&str]) -> LookupResult {
    LookupResult::Addresses(texts.iter().map(|text| ip(text)).collect())
}

#[test]
fn the_first_network_of_the_client_wins() {
    assert_eq!(resolve("10.0.1.3", "WEB", QueryKind::A), addresses(&["10.0.1.2"]));
    assert_eq!(resolve("10.0.2.7", "web", QueryKind::A), addresses(&["10.0.2.2"]));
}

#[test]
fn resolves_names_qualified_by_network() {
    assert_eq!(
        resolve("10.0.1.3", "web.App", QueryKind::A),
        addresses(&["10.0.1.2"])
    );
    assert_eq!(
        resolve("10.0.1.3", "web.back.end", QueryKind::A),
        addresses(&["10.0.2.2"])
    );
    assert_eq!(
        resolve("10.0.1.3", "web.end", QueryKind::A),
        LookupResult::Forward
    );
    assert_eq!(
        resolve("10.0.2.7", "web.app", QueryKind::A),
        LookupResult::NxDomain
    );
}

#[test]
fn names_of_other_networks_are_invisible() {
    assert_eq!(
        resolve("10.0.2.7", "tasks.web", QueryKind::A),
        LookupResult::NxDomain
    );
    assert_eq!(resolve("10.0.1.3", "db", QueryKind::A), addresses(&["10.0.2.3"]));
}

#[test]
fn a_known_name_without_the_family_is_no_data() {
    assert_eq!(resolve("10.0.1.3", "web", QueryKind::Aaaa), LookupResult::NoData);
    assert_eq!(
        resolve("10.0.1.3", "both", QueryKind::Aaaa),
        addresses(&["fd00::9"])
    );
    assert_eq!(resolve("10.0.1.3", "idle", QueryKind::A), LookupResult::NoData);
    assert_eq!(resolve("10.0.1.3", "web", QueryKind::Mx), LookupResult::NoData);
}

#[test]
fn other_record_types_of_a_known_name_are_forwarded_except_on_internal_networks() {
    assert_eq!(
        resolve("10.0.1.3", "web", QueryKind::Other),
        LookupResult::Forward
    );
    assert_eq!(resolve("10.0.2.7", "web", QueryKind::Other), LookupResult::NoData);
}

#[test]
fn refuses_unknown_clients_and_forwards_only_for_external_networks() {
    assert_eq!(resolve("10.9.9.9", "web", QueryKind::A), LookupResult::Refused);
    assert_eq!(
        resolve("10.0.1.3", "example.com", QueryKind::A),
        LookupResult::Forward
    );
    assert_eq!(
        resolve("10.0.2.7", "example.com", QueryKind::A),
        LookupResult::NxDomain
    );
}

#[test]
fn an_ipv4_mapped_client_is_the_ipv4_client() {
    assert_eq!(
        resolve("::ffff:10.0.1.3", "web", QueryKind::A),
        addresses(&["10.0.1.2"])
    );
}

#[test]
fn reverse_lookup_is_limited_to_client_networks() {
    let query = TableQuery::Reverse(ip("10.0.1.3"));
    assert_eq!(
        lookup(&table(), ip("10.0.1.3"), &query, 0),
        LookupResult::Name("web.1.abc.app".into())
    );
    assert_eq!(
        lookup(&table(), ip("10.0.2.7"), &query, 0),
        LookupResult::NxDomain
    );
}

#[test]
fn every_task_comes_first_about_equally_often() {
    let mut first: BTreeMap<IpAddr, usize> = BTreeMap::new();
    // Uses only even rotation counters, because a resolver that always queries A and AAAA together sees no
    // others.
    for seed in (0..4000).step_by(2) {
        let query = TableQuery::Name {
            name: "tasks.web".into(),
            kind: QueryKind::A,
        };
        let LookupResult::Addresses(all) = lookup(&table(), ip("10.0.1.3"), &query, seed) else {
            panic!("no addresses");
        };
        assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), 4);
        *first.entry(all[0]).or_default() += 1;
    }
    assert_eq!(first.len(), 4);
    assert!(
        first.values().all(|count| (400..600).contains(count)),
        "{first:?}"
    );
}

fn any_table() -> impl Strategy<Value = Table> {
    let address = (0u8..6, any::<bool>()).prop_map(|(last, v6)| {
        if v6 {
            IpAddr::from(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, u16::from(last)))
        } else {
            IpAddr::from(Ipv4Addr::new(10, 0, 0, last))
        }
    });
    let names = proptest::collection::btree_map(
        "[ab](\\.[abn])?",
        proptest::collection::vec(address.clone(), 0..4),
        0..5,
    );
    let reverse = proptest::collection::btree_map(address.clone(), "[ab]{1,2}", 0..3);
    let zone = ("[n][ab]?", names, reverse).prop_map(|(name, names, reverse)| Zone {
        name,
        names,
        reverse,
        ..Zone::default()
    });
    let client =
        (proptest::collection::vec("[0-3]", 0..3), any::<bool>()).prop_map(|(networks, internal_only)| {
            Client {
                networks,
                internal_only,
                ..Client::default()
            }
        });
    (
        proptest::collection::btree_map(address, client, 0..4),
        proptest::collection::btree_map("[0-3]", zone, 0..4),
    )
        .prop_map(|(clients, networks)| Table { clients, networks })
}

fn any_kind() -> impl Strategy<Value = QueryKind> {
    prop_oneof![
        Just(QueryKind::A),
        Just(QueryKind::Aaaa),
        Just(QueryKind::Any),
        Just(QueryKind::Mx),
        Just(QueryKind::Other)
    ]
}

proptest! {
    #[test]
    fn results_come_only_from_client_networks(
        table in any_table(), name in "[abn](\\.[abn]){0,3}", kind in any_kind(), last in 0u8..6, seed: u64,
    ) {
        let from = IpAddr::from(Ipv4Addr::new(10, 0, 0, last));
        let got = lookup(&table, from, &TableQuery::Name { name: name.clone(), kind }, seed);
        match (table.clients.get(&from), got) {
            (None, got) => prop_assert_eq!(got, LookupResult::Refused),
            (Some(client), LookupResult::Addresses(got)) => {
                prop_assert!(!got.is_empty());
                let visible: BTreeSet<IpAddr> = client.networks.iter()
                    .filter_map(|id| table.networks.get(id))
                    .flat_map(|zone| zone.names.iter().filter_map(|(known, all)| {
                        let full = format!("{known}.{}", zone.name);
                        (*known == name || full == name).then_some(all)
                    }))
                    .flatten().copied().collect();
                prop_assert!(got.iter().all(|address| visible.contains(address)));
                prop_assert!(got.iter().all(|address| matches_kind(kind, address)));
            }
            (Some(client), LookupResult::Forward) => prop_assert!(!client.internal_only),
            (Some(client), LookupResult::NxDomain) => prop_assert!(client.internal_only),
            (Some(_), got) => prop_assert_eq!(got, LookupResult::NoData),
        }
    }

    #[test]
    fn lookup_ignores_case(
        table in any_table(), name in "[abn](\\.[abn]){0,3}", kind in any_kind(), last in 0u8..6, seed: u64,
    ) {
        let from = IpAddr::from(Ipv4Addr::new(10, 0, 0, last));
        let upper = TableQuery::Name { name: name.to_uppercase(), kind };
        let lower = TableQuery::Name { name, kind };
        prop_assert_eq!(lookup(&table, from, &upper, seed), lookup(&table, from, &lower, seed));
    }

    #[test]
    fn lookup_never_panics(table in any_table(), name in ".*", kind in any_kind(), seed: u64) {
        for client in table.clients.keys() {
            lookup(&table, *client, &TableQuery::Name { name: name.clone(), kind }, seed);
        }
    }
}
