//! Lists the gateway's routes for the dashboard. The values of headers and query parameters in a rule are
//! hidden, because they may be passwords.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use regex::{Captures, Regex};
use skep_acme::core::domain_sets::routing_table;
use skep_api::{Route, RouteState};
use skep_orchestrator::state::ClusterState;
use skep_routing::table::State;

/// The matchers whose values are shown.
const PUBLIC_MATCHERS: [&str; 8] = [
    "ClientIP",
    "Host",
    "HostHeader",
    "HostRegexp",
    "Method",
    "Path",
    "PathPrefix",
    "PathRegexp",
];

/// A matcher with its quoted values.
static CALL: LazyLock<Regex> = LazyLock::new(|| regex(r#"(\w+)\s*\((?:`[^`]*`|"(?:[^"\\]|\\.)*"|[\s,])*\)"#));
/// A word that may be the name of a matcher in a malformed rule.
static NAME: LazyLock<Regex> = LazyLock::new(|| regex(r"(?i)(header|query)\w*|(\w+)\s*[(:]"));

fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect("the pattern is valid")
}

/// Returns the routes by the name of their service, with the states that `skep gateway ls` shows. Returns none
/// if the gateway is off.
pub fn routes(state: &ClusterState) -> BTreeMap<String, Vec<Route>> {
    let mut routes: BTreeMap<String, Vec<Route>> = BTreeMap::new();
    let Some(table) = routing_table(state, None) else {
        return routes;
    };
    // Unlike the routers' states, these errors omit the values of labels.
    let errors = table.errors();
    for router in table.router_statuses() {
        let prefix = format!("router {} is ", router.spec.name);
        let mut errors = errors.get(&router.service).into_iter().flatten();
        let error = errors.find_map(|error| error.strip_prefix(&prefix)?.split_once(": "));
        routes.entry(router.service.clone()).or_default().push(Route {
            rule: public_rule(&router.spec.text),
            state: match router.state {
                State::Serves => RouteState::Open,
                State::Closed(_) => RouteState::Closed,
                State::NotServed(_) => RouteState::NotServed,
            },
            error: match router.spec.rule {
                Ok(_) => error.map_or_default(|(_, reason)| reason.to_string()),
                Err(_) => "the rule is invalid; 'skep gateway ls' says why".to_string(),
            },
        });
    }
    routes
}

fn is_public(matcher: &str) -> bool {
    PUBLIC_MATCHERS
        .iter()
        .any(|name| name.eq_ignore_ascii_case(matcher))
}

/// Returns the rule without the values of other matchers than the public ones.
fn public_rule(rule: &str) -> String {
    let is_operator = |c: char| c.is_whitespace() || "&|!()".contains(c);
    if CALL.split(rule).all(|between| between.chars().all(is_operator)) {
        let hide = |call: &Captures| match is_public(&call[1]) {
            true => call[0].to_string(),
            false => format!("{}(hidden)", &call[1]),
        };
        return CALL.replace_all(rule, hide).into_owned();
    }
    // The quotes of a malformed rule do not show where a value ends, so the rest of the rule is hidden.
    let mut names = NAME
        .captures_iter(rule)
        .filter_map(|found| found.get(1).or(found.get(2)));
    match names.find(|name| !is_public(name.as_str())) {
        Some(name) => format!("{}(hidden) …", &rule[..name.end()]),
        None => rule.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_shown_as_written() {
        for rule in [
            "!Host(`a.example.com`) && (PathPrefix(`/query`) || path(\"/\\\"x\"))",
            r"HostRegexp(`^(www|shop)\.example\.com$`) && PathRegexp(`/a(b|c)`)",
            "Host(`a.example.com`",
            "Host(a.example.com)",
            "Host:a.example.com",
        ] {
            assert_eq!(public_rule(rule), rule);
        }
    }

    #[test]
    fn headers_and_queries_are_hidden() {
        assert_eq!(
            public_rule("Host(`a`) && !header(`X-Key`, `hunter2`) && Path(`/b`)"),
            "Host(`a`) && !header(hidden) && Path(`/b`)"
        );
        for rule in [
            "Query(`key=hunter2`)",
            "Header(`X-Key`, \"`)\\\"hunter2\")",
            "Haeder(`X-Key`, `hunter2`)",
            "Haeder(`X-Key`, hunter2)",
            "Header `X-Key`, `hunter2`)",
            "Header(`X-Key`, `a`) `hunter2`",
            "Host(`a) && Header(`X-Key`, `hunter2`)",
            "Host(`a) && Header(\"X-Key\", \"hunter2\") && Path(`/`)",
            "Host:a;Headers:X-Key,hunter2",
        ] {
            let shown = public_rule(rule);
            assert!(
                !shown.contains("hunter2") && shown.contains("(hidden)"),
                "{shown}"
            );
        }
    }
}
