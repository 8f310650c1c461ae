//! Sends DNS queries to test which names each kind of assigned object adds to the DNS table.

use std::collections::BTreeSet;

use proptest::prelude::*;
use skep_dns::core::lookup::{LookupResult, QueryKind, TableQuery, lookup};
use skep_model::{AttachmentAssignment, DnsConfig, EGRESS_LABEL, STACK_LABEL, TaskAssignment};

use super::*;

fn network(id: &str) -> Assignments {
    let internal = id.starts_with("internal");
    let ingress = id == "ingress";
    let network_id = id.to_string();
    Assignments::single(NetworkAssignment {
        network_id: network_id.into(),
        name: format!("{id}-name"),
        internal,
        ingress,
        ..Default::default()
    })
}

fn service(id: &str, network: &str, vip: &str, aliases: &[&str]) -> Assignments {
    Assignments::single(ServiceAssignment {
        workload: None,
        service_id: id.into(),
        network_id: network.into(),
        name: format!("shop_{id}"),
        prefers_local: false,
        vips: vip.parse().into_iter().collect(),
        aliases: aliases.iter().map(|alias| (*alias).into()).collect(),
    })
}

fn endpoint(id: &str, network: &str, service: &str, address: &str) -> EndpointAssignment {
    EndpointAssignment {
        id: id.into(),
        network_id: network.into(),
        service_id: service.into(),
        addresses: vec![address.parse().unwrap()],
        names: vec![format!("Box.{id}"), format!("short{id}")],
        ..Default::default()
    }
}

fn attached(network: &str, address: &str) -> NetworkAttachment {
    NetworkAttachment {
        network_id: network.into(),
        addresses: vec![address.parse().unwrap()],
        aliases: vec![],
    }
}

fn task(id: &str, state: TaskState, networks: Vec<NetworkAttachment>) -> Assignments {
    Assignments::single(TaskAssignment {
        id: id.into(),
        observed_state: state.into(),
        networks,
        ..Default::default()
    })
}

fn attachment(id: &str, container: &str, network: NetworkAttachment) -> Assignments {
    Assignments::single(AttachmentAssignment {
        id: id.into(),
        network,
        container_id: container.into(),
        ..Default::default()
    })
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn query(table: &Table, from: &str, name: &str) -> LookupResult {
    lookup(
        table,
        ip(from),
        &TableQuery::Name {
            name: name.into(),
            kind: QueryKind::A,
        },
        0,
    )
}

fn resolve(table: &Table, from: &str, name: &str) -> BTreeSet<String> {
    match query(table, from, name) {
        LookupResult::Addresses(all) => all.iter().map(ToString::to_string).collect(),
        other => panic!("{name}: {other:?}"),
    }
}

fn set(texts: &[&str]) -> BTreeSet<String> {
    texts.iter().map(|text| (*text).to_string()).collect()
}

/// The service `web` has a VIP, two tasks and one draining task. The service `db` has no VIP. The local task
/// 10.0.1.9 sends the queries.
fn app() -> Assignments {
    let draining = EndpointAssignment {
        draining: true,
        ..endpoint("w3", "app", "web", "10.0.1.5")
    };
    Assignments::from_iter([
        network("app"),
        service("web", "app", "10.0.1.2", &["web", "WWW"]),
        Assignments::single(endpoint("w1", "app", "web", "10.0.1.3")),
        Assignments::single(endpoint("w2", "app", "web", "10.0.1.4/24")),
        Assignments::single(draining),
        service("db", "app", "", &[]),
        Assignments::single(endpoint("d1", "app", "db", "10.0.1.6")),
        Assignments::single(endpoint("d2", "app", "db", "10.0.1.7")),
        service("gone", "app", "", &[]),
        task("me", TaskState::Starting, vec![attached("app", "10.0.1.9/24")]),
    ])
}

#[test]
fn only_the_tasks_name_keeps_a_task_without_an_engine() {
    let both = ["10.0.1.6", "10.0.1.7"];
    for (affected, expected) in [(&["d1"][..], &both[1..]), (&["d1", "d2"], &both)] {
        let mut assignments = app();
        for endpoint in assignments.endpoints.values_mut() {
            endpoint.is_engine_down = affected.contains(&endpoint.id.as_str());
        }
        let table = table(&assignments, &BTreeMap::new());
        assert_eq!(resolve(&table, "10.0.1.9", "shop_db"), set(expected));
        assert_eq!(resolve(&table, "10.0.1.9", "tasks.shop_db"), set(&both));
    }
}

#[test]
fn a_task_of_a_removed_service_resolves_what_its_rules_allow() {
    let workload = WorkloadAssignment {
        name: "shop_web".into(),
        stack: "shop".into(),
        egress: Some("api.example.com".into()),
        ..Default::default()
    };
    let client = |workload: Option<WorkloadAssignment>| {
        let mut task = TaskAssignment {
            networks: vec![attached("app", "10.0.1.9/24")],
            workload,
            ..Default::default()
        };
        task.service.name = "shop_web".into();
        let labels = [(STACK_LABEL, "shop"), (EGRESS_LABEL, "api.example.com")];
        task.service.labels = labels.map(|(key, value)| (key.into(), value.into())).into();
        let assignments = Assignments::from_iter([network("app"), Assignments::single(task)]);
        table(&assignments, &BTreeMap::new()).clients[&ip("10.0.1.9")].clone()
    };
    let (before, after) = (client(Some(workload)), client(None));
    assert_eq!(after.identities, before.identities);
    let egress = after.egress.unwrap();
    assert!(egress.may_forward("api.example.com") && !egress.may_forward("other.example.com"));
}

/// Adds the Compose task `t` of a service to [`app`]. The task has the address 10.0.1.20, and 10.0.2.20 on
/// the network `back`. It links to `db`.
fn with_compose_task(service_id: &str, is_ready: bool) -> Table {
    let mut task = TaskAssignment {
        id: "t".into(),
        service_id: service_id.into(),
        networks: vec![attached("app", "10.0.1.20/24"), attached("back", "10.0.2.20/24")],
        ..Default::default()
    };
    let labels = &mut task.spec.container.labels;
    labels.insert("skep.compose.name".into(), "shop-web".into());
    labels.insert("skep.compose.links".into(), "shop_db:Store".into());
    let own = EndpointAssignment {
        draining: !is_ready,
        ..endpoint("t", "app", service_id, "10.0.1.20")
    };
    let items = Assignments::from_iter([
        app(),
        network("back"),
        service("web", "back", "10.0.2.2", &["web", "rear"]),
        Assignments::single(task),
        Assignments::single(own),
    ]);
    table(&items, &BTreeMap::new())
}

#[test]
fn a_starting_compose_task_resolves_its_names_to_itself() {
    let table = with_compose_task("web", false);
    for name in ["web", "www", "shop_web", "box.t", "web.app-name"] {
        assert_eq!(resolve(&table, "10.0.1.20", name), set(&["10.0.1.20"]), "{name}");
    }
    for name in ["rear", "web.back-name"] {
        assert_eq!(resolve(&table, "10.0.1.20", name), set(&["10.0.2.20"]), "{name}");
    }
    assert_eq!(resolve(&table, "10.0.1.9", "web"), set(&["10.0.1.2"]));
    let peers = resolve(&with_compose_task("db", false), "10.0.1.20", "shop_db");
    assert_eq!(peers, set(&["10.0.1.20", "10.0.1.6", "10.0.1.7"]));
}

#[test]
fn a_ready_compose_task_resolves_itself_before_the_other_replicas() {
    let table = with_compose_task("web", true);
    let web = TableQuery::Name {
        name: "web".into(),
        kind: QueryKind::A,
    };
    for seed in 0..20 {
        let LookupResult::Addresses(all) = lookup(&table, ip("10.0.1.20"), &web, seed) else {
            panic!("no addresses");
        };
        assert_eq!((all[0], all.len()), (ip("10.0.1.20"), 3));
    }
}

#[test]
fn only_the_linking_task_resolves_an_alias() {
    let table = with_compose_task("web", true);
    assert_eq!(
        resolve(&table, "10.0.1.20", "store"),
        set(&["10.0.1.6", "10.0.1.7"])
    );
    assert_eq!(query(&table, "10.0.1.9", "store"), LookupResult::Forward);
}

#[test]
fn other_services_get_a_starting_task_only_while_none_runs() {
    let starting = |id, service, address| {
        Assignments::single(EndpointAssignment {
            draining: true,
            resolves_early: true,
            ..endpoint(id, "app", service, address)
        })
    };
    let peer = Assignments::single(TaskAssignment {
        id: "d3".into(),
        service_id: "db".into(),
        networks: vec![attached("app", "10.0.1.8/24")],
        ..Default::default()
    });
    let items = Assignments::from_iter([
        app(),
        peer,
        starting("d3", "db", "10.0.1.8"),
        starting("g1", "gone", "10.0.1.10"),
    ]);
    let table = table(&items, &BTreeMap::new());
    for name in ["shop_db", "tasks.shop_db"] {
        assert_eq!(resolve(&table, "10.0.1.9", name), set(&["10.0.1.6", "10.0.1.7"]));
        assert_eq!(
            resolve(&table, "10.0.1.8", name),
            set(&["10.0.1.6", "10.0.1.7", "10.0.1.8"])
        );
    }
    assert_eq!(resolve(&table, "10.0.1.9", "shortd3"), set(&["10.0.1.8"]));
    assert_eq!(resolve(&table, "10.0.1.9", "shop_gone"), set(&["10.0.1.10"]));
}

#[test]
fn names_have_addresses_of_both_families() {
    let task = |id: &str, last: u8| {
        Assignments::single(EndpointAssignment {
            addresses: [format!("10.0.1.{last}"), format!("fd00::{last}")]
                .map(|text| text.parse().unwrap())
                .into(),
            ..endpoint(id, "app", "web", &format!("10.0.1.{last}"))
        })
    };
    let service = Assignments::single(ServiceAssignment {
        service_id: "web".into(),
        network_id: "app".into(),
        name: "web".into(),
        vips: ["10.0.1.2", "fd00::2"].map(|text| text.parse().unwrap()).into(),
        ..Default::default()
    });
    let querying_task = Assignments::single(TaskAssignment {
        id: "me".into(),
        networks: vec![NetworkAttachment {
            network_id: "app".into(),
            addresses: ["10.0.1.9/24", "fd00::9/64"]
                .map(|text| text.parse().unwrap())
                .into(),
            aliases: vec![],
        }],
        ..Default::default()
    });
    let items = Assignments::from_iter([
        network("app"),
        service,
        task("w1", 3),
        task("w2", 4),
        querying_task,
    ]);
    let table = table(&items, &BTreeMap::new());
    for (name, kind, expected) in [
        ("web", QueryKind::A, &["10.0.1.2"][..]),
        ("web", QueryKind::Aaaa, &["fd00::2"]),
        ("tasks.web", QueryKind::Aaaa, &["fd00::3", "fd00::4"]),
        ("Box.w2", QueryKind::Any, &["10.0.1.4", "fd00::4"]),
    ] {
        let name = name.to_string();
        let table_query = TableQuery::Name { name, kind };
        let LookupResult::Addresses(mut found) = lookup(&table, ip("fd00::9"), &table_query, 0) else {
            panic!("{table_query:?}");
        };
        found.sort();
        assert_eq!(found, expected.iter().map(|text| ip(text)).collect::<Vec<_>>());
    }
    let name = lookup(&table, ip("fd00::9"), &TableQuery::Reverse(ip("fd00::2")), 0);
    assert_eq!(name, LookupResult::Name("web.app-name".into()));
}

#[test]
fn service_names_resolve_to_vip_and_tasks_name_to_tasks() {
    let table = table(&app(), &BTreeMap::new());
    for name in ["shop_web", "web", "www", "web.app-name", "Shop_Web"] {
        assert_eq!(resolve(&table, "10.0.1.9", name), set(&["10.0.1.2"]), "{name}");
    }
    for name in ["tasks.shop_web", "tasks.web", "tasks.www"] {
        assert_eq!(
            resolve(&table, "10.0.1.9", name),
            set(&["10.0.1.3", "10.0.1.4"]),
            "{name}"
        );
    }
}

#[test]
fn a_plain_container_shares_a_taken_name_only_on_its_own_node() {
    let names = ["shop_web", "www", "tasks.web", "box.w1", "web.app-name", "free"];
    let container = EndpointAssignment {
        names: names.map(String::from).to_vec(),
        node_index: 2,
        ..endpoint("a1", "app", "", "10.0.1.66")
    };
    for (self_index, expected) in [(1, &["free"][..]), (2, &names[..])] {
        let mut assignments = app();
        assignments.put(container.clone());
        assignments.put(skep_model::SwarmAssignment {
            self_index,
            ..Default::default()
        });
        let table = table(&assignments, &BTreeMap::new());
        let leads_there = |name: &&str| resolve(&table, "10.0.1.9", name).contains("10.0.1.66");
        assert_eq!(Vec::from_iter(names.into_iter().filter(leads_there)), expected);
    }
}

#[test]
fn service_without_vip_resolves_to_tasks() {
    let table = table(&app(), &BTreeMap::new());
    assert_eq!(
        resolve(&table, "10.0.1.9", "shop_db"),
        set(&["10.0.1.6", "10.0.1.7"])
    );
    assert_eq!(
        query(&table, "10.0.1.9", "shop_gone"),
        LookupResult::NoData,
        "known name without addresses"
    );
}

#[test]
fn container_names_resolve_both_ways_until_drain() {
    let table = table(&app(), &BTreeMap::new());
    assert_eq!(resolve(&table, "10.0.1.9", "box.w1"), set(&["10.0.1.3"]));
    assert_eq!(resolve(&table, "10.0.1.9", "shortw1"), set(&["10.0.1.3"]));
    assert_eq!(query(&table, "10.0.1.9", "box.w3"), LookupResult::Forward);
    let reverse = |address: &str| lookup(&table, ip("10.0.1.9"), &TableQuery::Reverse(ip(address)), 0);
    assert_eq!(reverse("10.0.1.3"), LookupResult::Name("Box.w1.app-name".into()));
    assert_eq!(
        reverse("10.0.1.2"),
        LookupResult::Name("shop_web.app-name".into())
    );
}

#[test]
fn only_live_local_containers_are_clients() {
    let mut kinds = vec![
        network("app"),
        task("old", TaskState::Failed, vec![attached("app", "10.0.1.8/24")]),
    ];
    kinds.push(Assignments::single(endpoint("w1", "app", "web", "10.0.1.3")));
    let table = table(&Assignments::from_iter(kinds), &BTreeMap::new());
    assert_eq!(query(&table, "10.0.1.8", "x"), LookupResult::Refused, "ended");
    assert_eq!(
        query(&table, "10.0.1.3", "x"),
        LookupResult::Refused,
        "of another node"
    );
}

#[test]
fn ingress_addresses_may_query_but_have_no_names() {
    let networks = vec![
        attached("ingress", "10.255.0.5/16"),
        attached("internal", "10.0.3.3/24"),
    ];
    let table = table(
        &Assignments::from_iter([
            network("ingress"),
            network("internal"),
            service("web", "ingress", "10.255.0.2", &["web"]),
            service("db", "internal", "10.0.3.2", &["db"]),
            task("me", TaskState::Running, networks),
        ]),
        &BTreeMap::new(),
    );
    for from in ["10.255.0.5", "10.0.3.3"] {
        assert_eq!(resolve(&table, from, "db"), set(&["10.0.3.2"]));
        assert_eq!(query(&table, from, "web"), LookupResult::Forward);
    }
}

#[test]
fn internal_networks_alone_never_forward() {
    let clients = [
        attachment("a1", "c1", attached("internal", "10.0.3.3/24")),
        attachment("a2", "c2", attached("internal", "10.0.3.4/24")),
        attachment("a3", "c2", attached("app", "10.0.1.4/24")),
        attachment("a4", "c3", attached("unknown", "10.0.9.4/24")),
    ];
    let table = table(
        &Assignments::from_iter([network("app"), network("internal")].into_iter().chain(clients)),
        &BTreeMap::new(),
    );
    assert_eq!(query(&table, "10.0.3.3", "example.com"), LookupResult::NxDomain);
    assert_eq!(
        query(&table, "10.0.3.4", "example.com"),
        LookupResult::Forward,
        "the same container is on app too"
    );
    assert_eq!(
        query(&table, "10.0.9.4", "example.com"),
        LookupResult::NxDomain,
        "not known yet"
    );
}

#[test]
fn forwards_to_docker_resolver_only_when_needed() {
    let mut chosen = task(
        "chosen",
        TaskState::Running,
        vec![attached("internal", "10.0.3.5/24")],
    );
    for task in chosen.tasks.values_mut() {
        task.spec.container.dns = Some(DnsConfig {
            nameservers: vec!["10.0.3.9".into()],
            ..Default::default()
        });
    }
    let kinds = [
        network("app"),
        network("internal"),
        task("plain", TaskState::Running, vec![attached("app", "10.0.1.5/24")]),
        chosen,
        attachment("a1", "c1", attached("app", "10.0.1.6/24")),
        attachment("a2", "c1", attached("internal", "10.0.3.6/24")),
    ];
    let namespaces = [
        ("10.0.1.5", "/n/plain"),
        ("10.0.3.5", "/n/chosen"),
        ("10.0.1.6", "/n/c1"),
        ("10.0.3.6", "/n/c1"),
    ];
    let namespaces = namespaces.map(|(address, path)| (ip(address), PathBuf::from(path)));
    let table = table(&Assignments::from_iter(kinds), &namespaces.into());
    let upstream_of = |address: &str| {
        let own = table.clients[&ip(address)].resolver.as_ref();
        own.map(|own| (own.address.to_string(), own.namespace.display().to_string()))
    };
    let inside = |path: &str| Some(("127.0.0.11:53".to_string(), path.to_string()));
    assert_eq!(upstream_of("10.0.1.5"), None, "the node's servers suffice");
    assert_eq!(upstream_of("10.0.3.5"), inside("/n/chosen"));
    assert_eq!(upstream_of("10.0.1.6"), inside("/n/c1"));
    assert_eq!(upstream_of("10.0.3.6"), inside("/n/c1"));
    // The server may be on the same internal network.
    assert_eq!(query(&table, "10.0.3.5", "example.com"), LookupResult::Forward);
}

proptest! {
    #[test]
    fn no_client_sees_a_network_it_is_not_on(
        placed in proptest::collection::vec((0u8..3, 0u8..3, any::<bool>()), 0..12), on in 0u8..3,
    ) {
        let networks = ["n0", "n1", "n2"];
        let mut kinds: Vec<Assignments> = networks.into_iter().map(network).collect();
        for (number, (net, svc, draining)) in placed.iter().enumerate() {
            let net_id = networks[usize::from(*net)];
            kinds.push(service(&format!("s{svc}"), net_id, "", &["alias"]));
            let address = format!("10.0.{net}.{}", number + 10);
            let endpoint = endpoint(&format!("e{number}"), net_id, &format!("s{svc}"), &address);
            kinds.push(Assignments::single(EndpointAssignment { draining: *draining, ..endpoint }));
        }
        let own = format!("10.0.{on}.2");
        kinds.push(task("me", TaskState::Running, vec![attached(networks[usize::from(on)], &own)]));
        let table = table(&Assignments::from_iter(kinds), &BTreeMap::new());
        for name in ["alias", "tasks.alias", "shop_s0", "shop_s1", "tasks.shop_s2"] {
            if let LookupResult::Addresses(all) = query(&table, &own, name) {
                let prefix = format!("10.0.{on}.");
                prop_assert!(all.iter().all(|address| address.to_string().starts_with(&prefix)));
            }
        }
        for (number, (net, _, draining)) in placed.iter().enumerate() {
            let visible = matches!(query(&table, &own, &format!("box.e{number}")), LookupResult::Addresses(_));
            prop_assert_eq!(visible, *net == on && !draining);
        }
    }
}
