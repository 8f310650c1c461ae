//! Tests which router gets a request.

mod invalid;
mod merging;
mod names;
mod security;
mod stacks;

use proptest::prelude::*;

use super::*;
use crate::rule::MatchMode;
use crate::test_util::{TestRequest, describe_route, feed, get, service};

fn table(settings: &[&str], services: Vec<crate::feed::ExposedService>) -> Table {
    Table::new(&feed(settings, services), None)
}

/// A service with port 80 and these labels after `traefik.http.`.
fn web(name: &str, lines: &[&str]) -> crate::feed::ExposedService {
    let port = format!("traefik.http.services.{name}.loadbalancer.server.port=80");
    let lines = lines.iter().map(|line| format!("traefik.http.{line}"));
    let lines: Vec<String> = ["traefik.enable=true".to_string(), port]
        .into_iter()
        .chain(lines)
        .collect();
    service(name, &lines.iter().map(String::as_str).collect::<Vec<_>>())
}

fn state(table: &Table, router: &str) -> String {
    let found = table
        .router_statuses()
        .iter()
        .find(|listed| listed.spec.name == router);
    found.unwrap().state.to_string()
}

/// Returns the status with which a router's middlewares respond, or 200.
fn status(table: &Table, test_request: &TestRequest) -> u16 {
    let request = test_request.request();
    let RouteDecision::Router(router) = table.find(&request) else {
        panic!("nobody takes {test_request:?}");
    };
    match router.chain.start().next(&request, crate::test_util::uptime(0)) {
        crate::middleware_chain::Step::Reply(reply) => reply.status.as_u16(),
        crate::middleware_chain::Step::Forward(_) => 200,
        crate::middleware_chain::Step::Subrequest(_) => 0,
    }
}

/// `Test_addRoutePriority` in Traefik's `pkg/muxer/http/mux_test.go`.
#[test]
fn the_highest_priority_wins_and_then_the_longest_rule() {
    let winners = |left: &[&str], right: &[&str]| {
        let with = |name: &str, lines: &[&str]| {
            let lines: Vec<String> = lines
                .iter()
                .map(|line| format!("routers.{name}.{line}"))
                .collect();
            web(name, &lines.iter().map(String::as_str).collect::<Vec<_>>())
        };
        describe_route(
            &table(&[], vec![with("left", left), with("right", right)]),
            &get("http://a.com/mypath"),
        )
    };
    assert_eq!(
        winners(
            &["rule=PathPrefix(`/my`)", "priority=10"],
            &["rule=PathPrefix(`/my`)", "priority=20"]
        ),
        "right"
    );
    assert_eq!(
        winners(
            &["rule=PathPrefix(`/mypath`)", "priority=10"],
            &["rule=PathPrefix(`/my`)", "priority=20"]
        ),
        "right"
    );
    assert_eq!(
        winners(&["rule=PathPrefix(`/mypath`)"], &["rule=PathPrefix(`/my`)"]),
        "left"
    );
    assert_eq!(
        winners(&["rule=Host(`a.com`)"], &["rule=HostRegexp(`^a[.]com$`)"]),
        "right",
        "a long HostRegexp beats a short Host"
    );
    assert_eq!(
        winners(&["rule=Host(`a.com`)", "priority=-1"], &["rule=PathPrefix(`/`)"]),
        "right"
    );
}

#[test]
fn entry_points_and_tls_decide_the_port() {
    let on = |lines: &[&str], settings: &[&str]| {
        let lines: Vec<String> = ["rule=Host(`a.com`)"]
            .iter()
            .chain(lines)
            .map(|line| format!("routers.r.{line}"))
            .collect();
        let table = table(
            settings,
            vec![web("a", &lines.iter().map(String::as_str).collect::<Vec<_>>())],
        );
        (
            describe_route(&table, &get("http://a.com/x?y")),
            describe_route(&table, &get("https://a.com/x?y")),
        )
    };
    let pair = |http: &str, https: &str| (http.to_string(), https.to_string());
    assert_eq!(on(&[], &[]), pair("r", ""));
    assert_eq!(on(&["entrypoints=web"], &[]), pair("r", ""));
    assert_eq!(on(&["entrypoints=web,websecure"], &[]), pair("r", "r"));
    assert_eq!(on(&["entrypoints=https"], &[]), pair("https://a.com/x?y", "r"));
    assert_eq!(on(&["tls=true"], &[]), pair("https://a.com/x?y", "r"));
    assert_eq!(
        on(&["tls=true", "entrypoints=http,https"], &[]),
        pair("https://a.com/x?y", "r")
    );
    assert_eq!(on(&["tls=true"], &["skep.gateway.redirect=false"]), pair("", "r"));
    assert_eq!(
        on(&["tls=true"], &["skep.gateway.https-port=8443"]),
        pair("https://a.com:8443/x?y", "r")
    );
    assert_eq!(on(&["entrypoints=internal"], &[]), pair("", ""));
    assert_eq!(on(&["entrypoints=internal,web"], &[]), pair("r", ""));
    assert_eq!(
        on(&["entrypoints=public"], &["skep.gateway.entrypoints=public=http"]),
        pair("r", "")
    );
}

#[test]
fn a_service_without_tasks_keeps_its_route() {
    let mut empty = web("a", &["routers.a.rule=Host(`a.com`)"]);
    empty.tasks.clear();
    let table = table(&[], vec![empty]);
    let RouteDecision::Router(router) = table.find(&get("http://a.com").request()) else {
        panic!("{table:?}");
    };
    assert!(router.closed.is_none() && router.target.backends.is_empty());
    assert_eq!(table.target("a").unwrap().port, 80);
}

#[test]
fn service_without_port_is_closed_with_hint() {
    let table = table(&[], vec![service("a_b", &["traefik.enable=true"])]);
    assert_eq!(describe_route(&table, &get("http://a-b")), "closed a-b");
    let expected = "closed: its service has no port: write `traefik.http.services.a-b.loadbalancer.server.port=80`, or whichever it is";
    assert_eq!(state(&table, "a-b"), expected);
}

#[test]
fn unreachable_service_is_reported() {
    let mut far = web("a", &["routers.a.rule=Host(`a.com`)"]);
    far.error = "it is on no network that the gateway can join".to_string();
    assert_eq!(
        state(&table(&[], vec![far]), "a"),
        "closed: it is on no network that the gateway can join"
    );
}

#[test]
fn uses_virtual_ip_if_configured() {
    let mut with_vip = web("a", &["routers.a.rule=Host(`a.com`)"]);
    with_vip.vip = Some([10, 0, 9, 9].into());
    let backend = |service| table(&[], vec![service]).target("a").unwrap().backends[0].address;
    assert_ne!(backend(with_vip.clone()), with_vip.vip.unwrap());
    with_vip
        .labels
        .insert("traefik.docker.lbswarm".to_string(), "true".to_string());
    assert_eq!(backend(with_vip.clone()), with_vip.vip.unwrap());
}

#[test]
fn rebuild_keeps_unchanged_state() {
    let limited = web(
        "a",
        &[
            "routers.a.rule=Host(`a.com`)",
            "routers.a.middlewares=slow",
            "middlewares.slow.ratelimit.average=1",
        ],
    );
    let count = |table: &Table| {
        let RouteDecision::Router(router) = table.find(&get("http://a.com").request()) else {
            panic!("{table:?}");
        };
        let step = router
            .chain
            .start()
            .next(&get("http://a.com").request(), crate::test_util::uptime(0));
        matches!(step, crate::middleware_chain::Step::Forward(_))
    };
    let first = Table::new(&feed(&[], vec![limited.clone()]), None);
    assert!(count(&first) && !count(&first));
    let other = service("b", &["skep.http.port=80"]);
    let second = Table::new(&feed(&[], vec![other, limited.clone()]), Some(&first));
    assert!(!count(&second), "the limit goes on counting");
    assert!(Arc::ptr_eq(
        first.target("a").unwrap(),
        second.target("a").unwrap()
    ));
    let mut changed = limited;
    changed.labels.insert(
        "traefik.http.middlewares.slow.ratelimit.burst".to_string(),
        "5".to_string(),
    );
    assert!(
        count(&Table::new(&feed(&[], vec![changed]), Some(&second))),
        "a new limit resets the count"
    );
}

proptest! {
    /// The index changes nothing but the speed.
    #[test]
    fn index_agrees_with_linear_search(
        rules in prop::collection::vec(prop::sample::select(&[
            "Host(`a.com`)", "Host(`b.com`)", "Host(`a.com`, `b.com`) && PathPrefix(`/x`)", "Host(`*.a.com`)", "HostRegexp(`a`)",
            "PathPrefix(`/x`)", "!Host(`a.com`)", "Host(`w.a.com`) || PathPrefix(`/y`)", "Host(`*`) && Path(`/x`)",
            "(Host(`a.com`) || Host(`*.a.com`)) && !PathPrefix(`/x`)", "Host(`b.com`) && Host(`a.com`)",
        ][..]), 0..8),
        url in "http://((w\\.)?a\\.com|b\\.com|c)/[xy]?",
    ) {
        let services = rules.iter().enumerate().map(|(number, rule)| {
            web(&format!("s{number}"), &[&format!("routers.s{number}.rule={rule}")])
        });
        let table = table(&[], services.collect());
        let test_request = get(&url);
        let request = test_request.request();
        let subject = MatchInput::new(&request).unwrap();
        let matches = |route: &&host_index::Route| route.spec.rule.as_ref().unwrap().matches(&subject, MatchMode::Open);
        let first = table.index.routes.iter().find(matches).map(|route| route.router.name.clone());
        prop_assert_eq!(describe_route(&table, &test_request), first.unwrap_or_default());
    }
}
