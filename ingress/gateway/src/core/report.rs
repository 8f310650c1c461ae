//! The data for `skep gateway ls`: the state of each router, mistakes in labels, and the host names that need certificates.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::problem::{Grade, Problem};
use super::table::{State, Table};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The routers, sorted by service and name.
    pub routers: Vec<Row>,
    /// The problems, sorted by service, with the most severe first. Notes are shown only on request.
    pub problems: Vec<Problem>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    pub name: String,
    /// The name of the swarm's service.
    pub service: String,
    pub rule: String,
    /// The entry points in the router's label. If empty, the defaults apply.
    pub entry_points: Vec<String>,
    /// Whether the router accepts only HTTPS.
    pub tls: bool,
    /// The ports that the router listens on: `http`, `https`, both or none.
    pub ports: Vec<String>,
    /// Whether the router's service lacks the label `traefik.enable`. A strict gateway does not serve such a router.
    pub implied: bool,
    pub middlewares: Vec<String>,
    /// One of `serves`, `closed: REASON` (the router responds with 503) and `not served: REASON` (the router takes no requests).
    pub state: String,
}

/// The host names of a router on HTTPS, which need certificates. Any resolver in its labels means the gateway's ACME account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wanted {
    pub router: String,
    pub service: String,
    /// The service's stack. Empty if it is in none.
    pub stack: String,
    /// The names that a certificate can be ordered for, in lower case.
    pub names: Vec<String>,
    /// Whether the names come from `tls.domains`, which asks for a single certificate for all of them.
    pub is_one: bool,
    /// Those of `names` that the router's rule may match.
    pub routed: Vec<String>,
    /// The names that need a certificate from the user: wildcards (which need a DNS challenge), addresses, and names without a dot.
    pub others: Vec<String>,
}

impl Row {
    /// Whether the router takes requests, even if only to respond with 503.
    pub fn is_there(&self) -> bool {
        !self.state.starts_with("not served")
    }
}

impl Table {
    pub fn report(&self) -> Report {
        let mut routers: Vec<Row> = self
            .listed()
            .iter()
            .map(|listed| Row {
                name: listed.spec.name.clone(),
                service: listed.service.clone(),
                rule: listed.spec.text.clone(),
                entry_points: listed.spec.entry_points.clone(),
                tls: listed.ports.https && !listed.ports.http,
                ports: [("http", listed.ports.http), ("https", listed.ports.https)]
                    .into_iter()
                    .filter(|(_, is_there)| *is_there)
                    .map(|(port, _)| port.to_string())
                    .collect(),
                implied: listed.is_implied,
                middlewares: listed.spec.middlewares.clone(),
                state: listed.state.to_string(),
            })
            .collect();
        routers.sort_by(|left, right| {
            (&left.service, &left.name, &left.rule).cmp(&(&right.service, &right.name, &right.rule))
        });
        let mut problems: Vec<Problem> = self.problems().cloned().collect();
        problems.extend(self.entry_points_unknown());
        problems.extend(self.hosts_with_tls().iter().filter_map(unordered));
        problems.sort_by_cached_key(|problem| {
            (
                problem.service.clone(),
                std::cmp::Reverse(problem.grade),
                problem.label.clone(),
            )
        });
        Report { routers, problems }
    }

    /// The errors for `skep status`, by service. A service that the gateway's settings exclude has no errors.
    pub fn errors(&self) -> BTreeMap<String, Vec<String>> {
        let mut errors: BTreeMap<String, Vec<String>> = BTreeMap::new();
        let mut served = BTreeSet::new();
        for listed in self.listed() {
            if let State::NotServed(reason) = &listed.state
                && !listed.has_conflict
                && listed.spec.rule.as_ref().err() != Some(reason)
            {
                continue;
            }
            served.insert(&listed.service);
            if listed.state != State::Serves {
                let error = format!("router {} is {}", listed.spec.name, listed.state);
                errors.entry(listed.service.clone()).or_default().push(error);
            }
        }
        for problem in self.problems() {
            if problem.grade == Grade::Error && served.contains(&problem.service) {
                let error = format!("label {}: {}", problem.label, problem.text);
                errors.entry(problem.service.clone()).or_default().push(error);
            }
        }
        errors
    }

    /// Returns the host names of each HTTPS router that serves, is closed, or only conflicts with another service's router. Several routers can have the same host name.
    pub fn hosts_with_tls(&self) -> Vec<Wanted> {
        let is_there = |state: &State| !matches!(state, State::NotServed(_));
        let routers = self
            .listed()
            .iter()
            .filter(|listed| listed.ports.https && (listed.has_conflict || is_there(&listed.state)));
        let wanted = routers.map(|listed| {
            let spec = &listed.spec;
            let domains = spec
                .tls
                .as_ref()
                .map(|tls| &tls.domains[..])
                .filter(|domains| !domains.is_empty());
            let names = domains
                .or_else(|| spec.rule.as_ref().ok().map(|rule| rule.names()))
                .unwrap_or_default();
            let (names, others): (Vec<String>, _) =
                names.iter().cloned().partition(|name| can_be_ordered(name));
            let is_routed = |name: &&String| spec.rule.as_ref().is_ok_and(|rule| rule.may_match(name));
            Wanted {
                router: spec.name.clone(),
                service: listed.service.clone(),
                stack: listed.stack.clone(),
                is_one: domains.is_some(),
                routed: names.iter().filter(is_routed).cloned().collect(),
                names,
                others,
            }
        });
        wanted.collect()
    }

    fn entry_points_unknown(&self) -> Vec<Problem> {
        let routers = self
            .listed()
            .iter()
            .filter(|listed| !listed.ports.unknown.is_empty());
        let problems = routers.map(|listed| {
            let names = listed.ports.unknown.join(", ");
            let text = format!("the gateway does not know the entry point `{names}`; tell it with the setting skep.gateway.entrypoints");
            let label = format!("traefik.http.routers.{}.entrypoints", listed.spec.name);
            Problem { service: listed.service.clone(), ..Problem::new(Grade::Warning, label, text) }
        });
        problems.collect()
    }
}

fn unordered(wanted: &Wanted) -> Option<Problem> {
    let names = wanted.others.join(", ");
    let label = format!("traefik.http.routers.{}.tls", wanted.router);
    let text = format!(
        "no certificate can be ordered for {names}: wildcards need DNS, and others are no public names. Set one of your own"
    );
    (!names.is_empty()).then(|| Problem {
        service: wanted.service.clone(),
        ..Problem::new(Grade::Warning, label, text)
    })
}

fn can_be_ordered(name: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty()
            && label
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let is_address = name.parse::<std::net::IpAddr>().is_ok();
    !is_address && name.contains('.') && name.len() <= 253 && name.split('.').all(is_label)
}

impl std::fmt::Display for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            State::Serves => f.write_str("serves"),
            State::Closed(reason) => write!(f, "closed: {reason}"),
            State::NotServed(reason) => write!(f, "not served: {reason}"),
        }
    }
}
