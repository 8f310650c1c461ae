//! Parses the labels of a service. The `traefik.*` labels mean the same as in Traefik's Swarm provider. The
//! `skep.http.*` labels have the same grammar.
//!
//! [`ParsedLabels`] holds the result for one service, and `table/` combines the results of all services.
//! `labels/grouping.rs` reports unknown labels ("there is no such label"), and `labels/traefik_v1.rs` handles
//! labels of Traefik v1.

mod grouping;
mod load_balancers;
mod names;
mod routers;
mod tcp_udp_routers;
mod traefik_v1;
mod value_parser;

use std::sync::Arc;

use super::label_problem::{Problem, Severity};
use crate::feed::Labels;
pub use grouping::{MiddlewareSpec, group_labels};
pub use load_balancers::{Scheme, Sticky, TargetSpec};
pub use names::{lookup_key, normalize};
pub use routers::{RouterSpec, ServiceRef};
pub use value_parser::{Fields, Options, flag, list, parse_port};

/// The parsed labels of one service.
#[derive(Debug)]
pub struct ParsedLabels {
    pub exposure: Exposure,
    /// Whether the service has a `traefik.enable` label that is not true, or a misspelt variant of that
    /// label.
    pub is_disabled: bool,
    /// The value of `traefik.constraint-label`.
    pub constraint: Option<String>,
    /// Whether requests go to the virtual IP (`traefik.swarm.lbswarm`).
    pub by_vip: bool,
    pub routers: Vec<Arc<RouterSpec>>,
    pub targets: Vec<TargetSpec>,
    pub middlewares: Vec<Arc<MiddlewareSpec>>,
    pub problems: Vec<Problem>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exposure {
    Yes,
    /// The service has `traefik.enable=false`, or no label that defines a route.
    No,
    /// The service's labels name a router, but `traefik.enable` is absent. A gateway in strict mode requires
    /// `traefik.enable`, and does not serve such a service.
    Implied,
    /// The service's labels seem to define a route, but `traefik.enable` is invalid, or the labels are for
    /// Traefik v1.
    Misconfigured,
}

pub fn parse(service: &str, labels: &Labels) -> ParsedLabels {
    let grouped = group_labels(labels);
    let mut problems = grouped.problems;
    let name = normalize(service);
    let v1_problem = traefik_v1::translate(&name, labels, !grouped.routers.is_empty());
    // A typo such as `traefik.enabled=false` must not expose a service.
    let is_misspelt = |key: &String| {
        let key = key.to_lowercase();
        key.starts_with("traefik.enabl") && key != "traefik.enable"
    };
    let read_flag = |key: &str| grouped.general.get(key).map(|value| flag(value));
    let enable = read_flag("enable");
    let is_disabled = match &enable {
        Some(enable) => *enable != Ok(true),
        None => labels.keys().any(is_misspelt),
    };
    let exposure = match enable {
        _ if grouped.has_skep_labels => Exposure::Yes,
        Some(Ok(true)) => Exposure::Yes,
        Some(Ok(false)) => Exposure::No,
        Some(Err(error)) => {
            problems.push(Problem::new(Severity::Error, "traefik.enable", error));
            Exposure::Misconfigured
        }
        None if is_disabled => Exposure::Misconfigured,
        None if !grouped.routers.is_empty() => Exposure::Implied,
        None if v1_problem.is_some() => Exposure::Misconfigured,
        None => Exposure::No,
    };
    let port = grouped.general.get("skep.http.port").map(String::as_str);
    let targets = load_balancers::parse(&name, grouped.services, port, &mut problems);
    // As in Traefik, a service without a router gets a default router, unless it only defines middlewares or
    // has labels for v1.
    let has_port = targets.iter().any(|target| target.port.is_ok());
    let needs_no_router =
        grouped.routers.is_empty() && !has_port && (!grouped.middlewares.is_empty() || v1_problem.is_some());
    let routers = if needs_no_router {
        Vec::new()
    } else {
        routers::parse(&name, &grouped.routers, &targets, &mut problems)
    };
    problems.extend(v1_problem);
    if exposure == Exposure::No {
        // The service does not use the gateway, so report no problems.
        problems.clear();
    }
    problems.extend(tcp_udp_routers::suggest(&grouped.general).filter(|_| !is_disabled));
    for problem in &mut problems {
        problem.service = service.to_string();
    }
    let is_set = |key: &str| read_flag(key) == Some(Ok(true));
    ParsedLabels {
        exposure,
        is_disabled,
        constraint: grouped.general.get("constraint-label").cloned(),
        by_vip: is_set("swarm.lbswarm") || is_set("docker.lbswarm"),
        routers,
        targets,
        middlewares: grouped.middlewares,
        problems,
    }
}

#[cfg(test)]
mod tests;
