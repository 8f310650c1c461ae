//! Reads `traefik.http.routers.NAME.*`, and adds Traefik's defaults (`pkg/provider/configuration.go`). A
//! service without a router gets a default router. The default rule uses the service's name. If the labels
//! define only one service, the routers use that service.

use std::sync::Arc;

use super::grouping::LabelGroup;
use super::load_balancers::TargetSpec;
use super::names::lookup_key;
use super::value_parser::{self, Options};
use crate::label_problem::{LabelError, Problem, Severity, invalid};
use crate::rule::{Rule, Syntax};

#[derive(Debug)]
pub struct RouterSpec {
    pub name: String,
    /// The rule as written, or the default rule for the service's name.
    pub text: String,
    /// The compiled rule, or the error in `text`.
    pub rule: Result<Rule, LabelError>,
    /// The router's priority. If several routers match a request, the highest priority wins.
    pub priority: i64,
    pub entry_points: Vec<String>,
    pub middlewares: Vec<String>,
    pub service: ServiceRef,
    pub tls: Option<TlsSpec>,
    /// The reason why the router cannot work as its labels describe, if any.
    pub refused: Option<LabelError>,
    /// An estimate of which requests the router was meant to match. It is set only if the rule or the
    /// priority is invalid, or if a label is unknown or unsupported.
    pub estimate: Option<Estimate>,
}

/// A superset of the requests that a router with invalid labels was meant to match.
#[derive(Debug)]
pub struct Estimate {
    pub rule: Rule,
    pub priority: i64,
    pub error: LabelError,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceRef {
    Named(String),
    /// The router names no load balancer (target), and its service defines several.
    Ambiguous,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsSpec {
    /// The names in `tls.domains`, which need a certificate. If empty, the names in the rule are used.
    pub domains: Vec<String>,
}

impl RouterSpec {
    /// Whether both routers behave alike, as when two services have the same labels.
    pub fn is_equivalent(&self, other: &RouterSpec) -> bool {
        self.text == other.text
            && self.priority == other.priority
            && self.entry_points == other.entry_points
            && self.middlewares == other.middlewares
            && self.service == other.service
            && self.tls == other.tls
            && self.refused == other.refused
    }
}

/// Parses the routers of a service. `service` is the normalized name of the swarm service.
pub fn parse(
    service: &str,
    routers: &[LabelGroup],
    targets: &[TargetSpec],
    problems: &mut Vec<Problem>,
) -> Vec<Arc<RouterSpec>> {
    let default_service = match targets {
        [target] => ServiceRef::Named(target.name.clone()),
        _ => ServiceRef::Ambiguous,
    };
    let default = LabelGroup {
        name: service.to_string(),
        label: format!("traefik.http.routers.{service}"),
        ..LabelGroup::default()
    };
    let routers = match routers {
        [] if default_service != ServiceRef::Ambiguous => std::slice::from_ref(&default),
        routers => routers,
    };
    routers
        .iter()
        .map(|group| Arc::new(router(service, group, &default_service, problems)))
        .collect()
}

fn router(
    service: &str,
    group: &LabelGroup,
    default_service: &ServiceRef,
    problems: &mut Vec<Problem>,
) -> RouterSpec {
    let options = Options::new(&group.fields, "");
    let text = options.non_empty("rule");
    let text = text.map_or_else(|| format!("Host(`{service}`)"), str::to_string);
    let is_v2 = options
        .text("rulesyntax")
        .is_some_and(|syntax| syntax.eq_ignore_ascii_case("v2"));
    let label = |field: &str| format!("{}.{field}", group.label);
    let syntax = if is_v2 { Syntax::V2 } else { Syntax::V3 };
    let rule = match Rule::parse(&text, syntax) {
        Ok((rule, None)) => Ok(rule),
        Ok((rule, Some(modern))) => {
            let problem = Problem::new(Severity::Warning, label("rule"), "is in the syntax of Traefik v2");
            problems.push(problem.with_suggestions([format!("{}={modern}", label("rule"))]));
            Ok(rule)
        }
        Err(error) => {
            problems.push(Problem::new(Severity::Error, label("rule"), &error));
            Err(error)
        }
    };
    let parsed_priority = options.number::<i64>("priority");
    if let Err(error) = &parsed_priority {
        problems.push(Problem::new(Severity::Error, label("priority"), error));
    }
    let explicit = match parsed_priority {
        Ok(Some(priority)) if priority != 0 => Some(priority),
        _ => None,
    };
    let priority = explicit.unwrap_or(text.len() as i64);
    // An unknown label may be a misspelled `rule` or `priority`, so the router's intended priority is then
    // unclear.
    let unclear = group.refused.as_ref().or(parsed_priority.as_ref().err());
    let estimate = rule.as_ref().err().or(unclear).map(|error| Estimate {
        rule: Rule::approximate(options.non_empty("rule").unwrap_or_default(), syntax),
        priority: unclear.map_or(priority, |_| explicit.unwrap_or(i64::MAX)),
        error: error.clone(),
    });
    RouterSpec {
        name: group.name.clone(),
        priority,
        estimate,
        text,
        rule,
        entry_points: options.strings("entrypoints"),
        middlewares: options.strings("middlewares"),
        service: match options.non_empty("service") {
            Some(name) => ServiceRef::Named(name.to_string()),
            None => default_service.clone(),
        },
        refused: group.refused.clone().or_else(|| tls_options(&options)),
        tls: tls(&options),
    }
}

/// Returns an error if the router names TLS options other than `default`. Such options are defined in
/// Traefik's files and may demand client certificates, so ignoring them could expose a service.
fn tls_options(options: &Options<'_>) -> Option<LabelError> {
    let name = options
        .text("tls.options")
        .filter(|name| !matches!(lookup_key(name).as_str(), "" | "default"))?;
    Some(invalid!(
        "`tls.options={name}` could require client certificates, which are not supported; remove it if it does not"
    ))
}

fn tls(options: &Options<'_>) -> Option<TlsSpec> {
    let is_off = options
        .text("tls")
        .is_some_and(|value| !value.is_empty() && !value.eq_ignore_ascii_case("true"));
    if !options.has("tls") || is_off {
        return None;
    }
    let fields = options
        .nested("tls")
        .into_iter()
        .filter(|(key, _)| key.starts_with("domains["));
    let mut domains: Vec<String> = Vec::new();
    for name in fields.flat_map(|(_, value)| value_parser::list(value)) {
        let name = name.to_lowercase();
        if !domains.contains(&name) {
            domains.push(name);
        }
    }
    Some(TlsSpec { domains })
}
