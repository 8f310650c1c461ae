//! Tests the effect of isolation and egress rules on lookups, when enforced and in audit mode.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use super::*;
use crate::core::egress::Egress;

const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 1, 3));
const OWN: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 1, 4));
const FOREIGN: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 1, 5));

/// An isolated network on which the client may resolve only `OWN`.
fn table(is_audited: bool, egress: Option<Egress>) -> Table {
    let names = [
        ("web", vec![OWN]),
        ("cache", vec![OWN, FOREIGN]),
        ("db", vec![FOREIGN]),
        ("api.example.com", vec![FOREIGN]),
    ];
    let zone = Zone {
        name: "shared".into(),
        names: names.map(|(name, all)| (name.to_string(), all)).into(),
        audiences: BTreeMap::from([(FOREIGN, Arc::new(BTreeSet::from([7])))]),
        is_audited,
        ..Zone::default()
    };
    let client = Client {
        networks: vec!["n".into()],
        egress: egress.map(Arc::new),
        ..Client::default()
    };
    Table {
        clients: BTreeMap::from([(CLIENT, client)]),
        networks: BTreeMap::from([("n".into(), zone)]),
    }
}

fn run_query(table: &Table, name: &str, kind: QueryKind) -> Decision {
    let name = name.to_string();
    decide(table, CLIENT, &TableQuery::Name { name, kind }, 0)
}

#[test]
fn a_hidden_name_is_forwarded_only_if_it_has_a_dot() {
    let table = table(false, None);
    let hidden = Violation {
        rule: Rule::Isolation {
            network: "shared".into(),
            address: FOREIGN,
        },
        is_audited: false,
    };
    for kind in [QueryKind::A, QueryKind::Aaaa, QueryKind::Other] {
        for (name, result) in [
            ("DB", LookupResult::Denied),
            ("db.shared", LookupResult::Forward),
            ("api.example.com", LookupResult::Forward),
        ] {
            let violations = vec![hidden.clone()];
            assert_eq!(
                run_query(&table, name, kind),
                Decision { result, violations },
                "{name} {kind:?}"
            );
        }
        for name in ["web", "cache", "unknown"] {
            assert!(
                run_query(&table, name, kind).violations.is_empty(),
                "{name} {kind:?}"
            );
        }
    }
}

#[test]
fn audit_mode_refuses_nothing_and_reports_what_enforcement_refuses() {
    let with_rules = |is_audited| {
        let egress = Egress {
            patterns: vec![("allowed.test".into(), 1)],
            is_audited,
            ..Egress::default()
        };
        table(is_audited, Some(egress))
    };
    let mut open = table(false, None);
    open.networks.get_mut("n").unwrap().audiences.clear();
    for (name, count) in [
        ("web", 0),
        ("cache", 0),
        ("allowed.test", 0),
        ("db", 1),
        ("other.test", 1),
        ("api.example.com", 2),
    ] {
        for kind in [QueryKind::A, QueryKind::Aaaa, QueryKind::Other] {
            let mut expected = run_query(&with_rules(false), name, kind);
            assert_eq!(expected.violations.len(), count, "{name} {kind:?}");
            assert_eq!(
                expected.result == LookupResult::Denied,
                count > 0,
                "{name} {kind:?}"
            );
            expected.result = run_query(&open, name, kind).result;
            for violation in &mut expected.violations {
                violation.is_audited = true;
            }
            assert_eq!(
                run_query(&with_rules(true), name, kind),
                expected,
                "{name} {kind:?}"
            );
        }
    }
}
