//! Fuzzes the labels of services. Each line of an input is a label. A line `@NAME` begins another service,
//! and the labels `skep.gateway.*` are the gateway's settings.

use std::collections::BTreeMap;

use skep_fuzz::{Format, Target, reach};

use super::pipeline::pass;
use crate::core::known_labels::{self, Label, Support};
use crate::core::table::Table;
use crate::core::test_util::{get, service};
use crate::feed::{ExposedService, Feed, Host, Labels};

const ROUTE: &str = "traefik.enable=true
traefik.http.services.a.loadbalancer.server.port=80
traefik.http.routers.a.rule=PathPrefix(`/`)
traefik.http.routers.a.middlewares=a";

fn target() -> Target {
    Target {
        name: "labels",
        format: Format::Text,
        samples: samples(),
        words: known_labels::all().iter().map(line).collect(),
        inputs_per_seed: 50,
        seeds: 8,
        memory: 32 << 20,
        reaches: &["forwarded", "refused", "redirected", "asked", "problem"],
        start: || Box::new(run),
    }
}

#[test]
fn search_fuzz_labels() {
    target().search();
}

fn line(label: &Label) -> String {
    let prefix = if label.key.starts_with("skep.") {
        ""
    } else {
        "traefik."
    };
    let key = label
        .key
        .replace("[*]", "[0]")
        .replace("**", "a")
        .replace('*', "a");
    format!("{prefix}{key}={}", label.example)
}

/// One route for each kind of middleware, with all of its options. A new middleware is therefore fuzzed
/// without a change here.
fn samples() -> Vec<Vec<u8>> {
    let mut kinds: BTreeMap<&str, String> = BTreeMap::new();
    for label in known_labels::all()
        .iter()
        .filter(|label| label.support == Support::Yes)
    {
        let option = label.key.strip_prefix("http.middlewares.*.");
        if let Some(kind) = option.and_then(|option| option.split('.').next()) {
            let lines = kinds.entry(kind).or_insert_with(|| ROUTE.to_string());
            lines.push_str(&format!("\n{}", line(label)));
        }
    }
    kinds.into_values().map(String::into_bytes).collect()
}

fn feed(text: &str) -> Feed {
    let auth = Host {
        addresses: vec![[10, 0, 0, 9].into()],
        ..Host::default()
    };
    let new = |name: &str| ExposedService {
        hosts: [("auth".to_string(), auth.clone())].into(),
        ..service(name, &[])
    };
    let mut settings = Labels::new();
    let mut services = BTreeMap::new();
    let mut name = "shop";
    for line in text.lines() {
        let (key, value) = line.split_once('=').unwrap_or((line, ""));
        if let Some(next) = line.strip_prefix('@') {
            name = next;
        } else if key.starts_with("skep.gateway.") {
            settings.insert(key.to_string(), value.to_string());
        } else {
            let service = services.entry(name).or_insert_with(|| new(name));
            service.labels.insert(key.to_string(), value.to_string());
        }
    }
    Feed {
        settings,
        services: services.into_values().collect(),
        ..Feed::default()
    }
}

fn run(input: &[u8]) {
    let feed = feed(&String::from_utf8_lossy(input));
    let table = Table::new(&feed, None);
    let report = table.report();
    if !report.problems.is_empty() {
        reach("problem");
    }
    // A gateway that has run for long must serve the same routes as one that has just started.
    assert_eq!(Table::new(&feed, Some(&table)).report(), report);
    let test_requests = [
        get("http://example.com/"),
        get("https://shop.example.com/app/a%2Fb/%C3%A9?x=1").header("cookie", "lb=1"),
        get("http://shop.example.com:8080/api/old/v1").header("origin", "https://example.com"),
    ];
    for test_request in test_requests {
        let changes = pass(&table, &test_request.request());
        let path = changes.and_then(|(_, changes)| changes.path_and_query);
        assert!(path.is_none_or(|path| path.as_str().starts_with('/')));
    }
}
