//! The data for `skep gateway ls`: the state of each router, mistakes in labels, and the host names that need
//! certificates.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use skep_model::shell::quote;

use super::label_problem::{Problem, Severity};
use super::settings::{can_be_ordered, is_wildcard};
use super::table::{State, Table};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The routers, sorted by service and name.
    pub routers: Vec<RouterRow>,
    /// The problems, sorted by service, with the most severe first. Notes are shown only on request.
    pub problems: Vec<Problem>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouterRow {
    pub name: String,
    /// The name of the swarm service that defines the router.
    pub service: String,
    pub rule: String,
    /// The entry points in the router's label. If empty, the defaults apply.
    pub entry_points: Vec<String>,
    /// Whether the router accepts only HTTPS.
    pub tls: bool,
    /// The ports that the router listens on: `http`, `https`, both or none.
    pub ports: Vec<String>,
    /// Whether the router's service lacks the label `traefik.enable`. In strict mode, the gateway does not
    /// serve such a router.
    pub implied: bool,
    pub middlewares: Vec<String>,
    pub state: State,
}

/// The host names of an HTTPS router, which need certificates. Whichever certificate resolver the labels
/// name, the gateway's own ACME account is used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsHosts {
    pub router: String,
    pub service: String,
    /// The service's stack. Empty if it is in none.
    pub stack: String,
    /// The names that a certificate can be ordered for, in lower case, without wildcards.
    pub names: Vec<String>,
    /// Whether the names come from `tls.domains`, and therefore share a single certificate.
    pub shares_certificate: bool,
    /// The entries of `names` that the router's rule may match.
    pub routed: Vec<String>,
    /// The names that get no certificate: addresses, names without a dot, and wildcards that the gateway's
    /// settings do not list.
    pub others: Vec<String>,
}

impl RouterRow {
    /// Whether the router takes requests, even if only to respond with 503.
    pub fn is_served(&self) -> bool {
        !matches!(self.state, State::NotServed(_))
    }
}

impl Table {
    pub fn report(&self) -> Report {
        let mut routers: Vec<RouterRow> = self
            .router_statuses()
            .iter()
            .map(|router| RouterRow {
                name: router.spec.name.clone(),
                service: router.service.clone(),
                rule: router.spec.text.clone(),
                entry_points: router.spec.entry_points.clone(),
                tls: router.ports.https && !router.ports.http,
                ports: [("http", router.ports.http), ("https", router.ports.https)]
                    .into_iter()
                    .filter(|(_, is_enabled)| *is_enabled)
                    .map(|(port, _)| port.to_string())
                    .collect(),
                implied: router.is_implied,
                middlewares: router.spec.middlewares.clone(),
                state: router.state.clone(),
            })
            .collect();
        routers.sort_by(|left, right| {
            (&left.service, &left.name, &left.rule).cmp(&(&right.service, &right.name, &right.rule))
        });
        let mut problems: Vec<Problem> = self.problems().cloned().collect();
        problems.extend(self.unknown_entry_point_problems());
        problems.extend(self.hosts_with_tls().iter().flat_map(unorderable_name_problems));
        problems.sort_by_cached_key(|problem| {
            (
                problem.service.clone(),
                std::cmp::Reverse(problem.severity),
                problem.label.clone(),
            )
        });
        Report { routers, problems }
    }

    /// Returns the errors for `skep status`, by service. Services that the gateway's settings exclude are
    /// left out. Alerts and the dashboard show these errors, so they omit the values of labels.
    pub fn errors(&self) -> BTreeMap<String, Vec<String>> {
        let mut errors: BTreeMap<String, Vec<String>> = BTreeMap::new();
        let mut served = BTreeSet::new();
        for router in self.router_statuses() {
            if let State::NotServed(reason) = &router.state
                && !router.has_conflict
                && router.spec.rule.as_ref().err().map(|error| &error.0) != Some(reason)
            {
                continue;
            }
            served.insert(&router.service);
            if router.state != State::Serves {
                let mut error = format!("router {} is {}", router.spec.name, router.state);
                if let Err(invalid) = &router.spec.rule
                    && invalid.0.contains('`')
                {
                    error = error.replace(&invalid.0, "its rule is invalid");
                }
                let error = without_values(&error, &router.spec.middlewares);
                errors.entry(router.service.clone()).or_default().push(error);
            }
        }
        for problem in self.problems() {
            if problem.severity == Severity::Error && served.contains(&problem.service) {
                let error = without_values(
                    &format!("label {} is wrong: {}", problem.label, problem.text),
                    &[],
                );
                errors.entry(problem.service.clone()).or_default().push(error);
            }
        }
        errors
    }

    /// Returns the host names of each HTTPS router. This includes routers that respond with 503, and routers
    /// whose only problem is a conflict with another service's router. Several routers can have the same host
    /// name.
    pub fn hosts_with_tls(&self) -> Vec<TlsHosts> {
        let is_served = |state: &State| !matches!(state, State::NotServed(_));
        let routers = self
            .router_statuses()
            .iter()
            .filter(|router| router.ports.https && (router.has_conflict || is_served(&router.state)));
        let hosts = routers.map(|router| {
            let spec = &router.spec;
            let domains = spec
                .tls
                .as_ref()
                .map(|tls| &tls.domains[..])
                .filter(|domains| !domains.is_empty());
            let names = domains
                .or_else(|| spec.rule.as_ref().ok().map(|rule| rule.names()))
                .unwrap_or_default();
            let (names, mut others): (Vec<String>, _) =
                names.iter().cloned().partition(|name| can_be_ordered(name));
            others.retain(|name| !self.settings().wildcards.contains(name));
            let is_routed = |name: &&String| spec.rule.as_ref().is_ok_and(|rule| rule.may_match(name));
            TlsHosts {
                router: spec.name.clone(),
                service: router.service.clone(),
                stack: router.stack.clone(),
                shares_certificate: domains.is_some(),
                routed: names.iter().filter(is_routed).cloned().collect(),
                names,
                others,
            }
        });
        hosts.collect()
    }

    fn unknown_entry_point_problems(&self) -> Vec<Problem> {
        let routers = self
            .router_statuses()
            .iter()
            .filter(|router| !router.ports.unknown.is_empty());
        let problems = routers.map(|router| {
            let names = router.ports.unknown.join(", ");
            let text = format!("the gateway does not know the entry point `{names}`; define it with the setting skep.gateway.entrypoints");
            let label = format!("traefik.http.routers.{}.entrypoints", router.spec.name);
            Problem::new(Severity::Warning, label, text).for_service(&router.service)
        });
        problems.collect()
    }
}

/// Cuts an error before the first clause that quotes anything but one of `names`. Errors quote values in
/// backticks. A value may contain backticks too, so nothing after its beginning is safe.
fn without_values(error: &str, names: &[String]) -> String {
    let mut rest = error;
    while let Some((before, quoted)) = rest.split_once('`') {
        match quoted.split_once('`') {
            Some((name, after)) if names.iter().any(|known| known == name) => rest = after,
            _ => {
                let safe = &error[..error.len() - rest.len() + before.len()];
                return safe
                    .rsplit_once(": ")
                    .map_or(safe, |(clauses, _)| clauses)
                    .to_string();
            }
        }
    }
    error.to_string()
}

fn unorderable_name_problems(hosts: &TlsHosts) -> impl Iterator<Item = Problem> {
    hosts.others.iter().map(|name| {
        let label = format!("traefik.http.routers.{}.tls", hosts.router);
        let text = if is_wildcard(name) {
            format!(
                "no certificate is ordered for {name}, because it covers all stacks. Allow it with: skep gateway on --wildcard {}", quote(name)
            )
        } else {
            format!("no certificate can be ordered for {name}, which is not a public name. Set one of your own")
        };
        Problem::new(Severity::Warning, label, text).for_service(&hosts.service)
    })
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
