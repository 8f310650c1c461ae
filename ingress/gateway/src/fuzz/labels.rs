//! Fuzzes the labels of services. Each line of an input is a label. A line `@NAME` begins another service,
//! and the labels `skep.gateway.*` are the gateway's settings.

use std::collections::BTreeMap;

use http::header::{COOKIE, HOST, ORIGIN};
use http::{HeaderMap, HeaderValue, Method, Uri};
use skep_fuzz::{Format, Target, reach};
use skep_routing::feed::{ExposedService, Feed, Host, Labels};
use skep_routing::known_labels::{self, Label, Support};
use skep_routing::request::Request;
use skep_routing::table::Table;

use super::pipeline::{pass, service};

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
        ..service(name, Labels::new())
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
    for (url, header) in [
        ("http://example.com/", None),
        (
            "https://shop.example.com/app/a%2Fb/%C3%A9?x=1",
            Some((COOKIE, "lb=1")),
        ),
        (
            "http://shop.example.com:8080/api/old/v1",
            Some((ORIGIN, "https://example.com")),
        ),
    ] {
        let uri = Uri::from_static(url);
        let headers = [(HOST, uri.authority().unwrap().as_str())]
            .into_iter()
            .chain(header);
        let headers: HeaderMap = headers
            .map(|(name, value)| (name, HeaderValue::from_bytes(value.as_bytes()).unwrap()))
            .collect();
        let request = Request {
            method: &Method::GET,
            host: uri.host().unwrap(),
            path_and_query: uri.path_and_query().unwrap(),
            headers: &headers,
            client: [192, 0, 2, 1].into(),
            is_tls: uri.scheme_str() == Some("https"),
        };
        let changes = pass(&table, &request);
        let path = changes.and_then(|(_, changes)| changes.path_and_query);
        assert!(path.is_none_or(|path| path.as_str().starts_with('/')));
    }
}
