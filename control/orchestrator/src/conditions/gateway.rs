//! The conditions of the gateway's routes and certificates.

use std::collections::BTreeMap;

use skep_model::NodeState;
use skep_model::api::advice::Advice;
use skep_model::api::condition::Condition;
use skep_model::api::finding::{Finding, FindingId};
use skep_model::shell::quote;

use super::backends::{without_gateway_task, without_task};
use super::evidence::{Certificate, Evidence};
use super::slots::log_advice;
use crate::gateway::{gateway, has_skep_route};
use crate::state::{ClusterState, node_name};
use crate::swarm_summary::members;

/// A certificate is reported when less than `1 / CERT_LIFETIME_DIVISOR` of its lifetime remains. Renewal
/// starts when a third remains.
pub const CERT_LIFETIME_DIVISOR: i64 = 6;
/// A certificate is never reported while it is valid for more than this many seconds.
pub const CERT_WARN_SECS: i64 = 14 * DAY;
const DAY: i64 = 24 * 3600;
const LIST_CERTIFICATES: &str = "skep gateway certificate ls";

/// A route needs a task of the gateway, and a task of its own service that accepts connections.
pub fn routes(state: &ClusterState, evidence: &Evidence) -> Vec<Condition> {
    let now = evidence.time();
    let no_gateway_task = gateway(state).and_then(|gateway| without_gateway_task(state, gateway, now));
    let mut unreachable = unreachable_services(state);
    let mut first_errors = BTreeMap::from_iter(unreachable.keys().map(|service| (*service, None)));
    for (service, errors) in &evidence.routes {
        first_errors.insert(service, errors.first());
    }
    let all = first_errors.into_iter().map(|(service, error)| {
        let finding = error.map(|error| {
            let text = format!("service {service}: {error}");
            Finding::warning(FindingId::GatewayRoute, text, Advice::run("skep gateway ls"))
        });
        let no_backend = || without_task(state, state.service_named(service)?, now);
        match no_gateway_task.clone().or_else(no_backend) {
            Some(cause) if finding.is_none() => Condition {
                object: service.clone(),
                ..cause
            },
            _ => Condition::working(service).with_findings(unreachable.remove(service).or(finding)),
        }
    });
    all.chain(routes_without_gateway(state)).collect()
}

/// Reports the services to which a gateway cannot send requests, by name. Such a service may have no router of
/// its own, because a router can name another service as its load balancer or in `forwardauth`.
fn unreachable_services(state: &ClusterState) -> BTreeMap<&String, Finding> {
    let mut reports: BTreeMap<&String, (u32, Vec<&str>)> = BTreeMap::new();
    for node in members(state).filter(|node| node.state() == NodeState::Ready) {
        for (service, port) in node.description.iter().flat_map(|one| &one.unreachable_services) {
            let (_, nodes) = reports.entry(service).or_insert((*port, Vec::new()));
            nodes.push(node_name(node));
        }
    }
    reports.retain(|service, _| gateway(state).is_some() && state.service_named(service).is_some());
    let findings = reports.into_iter().map(|(service, (port, nodes))| {
        let gateways = match nodes[..] {
            [node] => format!("the gateway on {node}"),
            _ => format!("the gateway on {} nodes", nodes.len()),
        };
        let text = format!(
            "requests to service {service} fail: no task accepts requests from {gateways} on port {port}"
        );
        let explanation = "correct the port or the scheme in the route's labels, or make the tasks listen on \
                           the port at all addresses. Their log may name the port";
        let advice = Advice::new(explanation, log_advice(service).command);
        (service, Finding::error(FindingId::GatewayRoute, text, advice))
    });
    findings.collect()
}

fn routes_without_gateway(state: &ClusterState) -> Vec<Condition> {
    if gateway(state).is_some() {
        return Vec::new();
    }
    let specs = state.services.values().map(|service| &service.spec);
    let all = specs.filter(|spec| has_skep_route(&spec.labels)).map(|spec| {
        let text = format!("service {} has a route, but the gateway is off", spec.name);
        let fix = "remove its skep.http labels, or start the gateway; see what it would serve";
        let advice = Advice::new(fix, "skep gateway ls").or_last_resort(
            "if these routes may be public, start it",
            "ports 80 and 443",
            "skep gateway on",
        );
        Condition::failing(
            &spec.name,
            Finding::warning(FindingId::GatewayRoute, text, advice),
        )
    });
    all.collect()
}

pub fn certificates(_: &ClusterState, evidence: &Evidence) -> Vec<Condition> {
    let stored = evidence.certificates.iter().map(|(names, certificate)| {
        Condition::working(&certificate.name).with_findings(expires(names, certificate, evidence.now))
    });
    let ordered = evidence.first_orders.iter().map(|(names, error)| {
        let finding = error.as_ref().map(|error| {
            let text = format!("there is no certificate for {names}, and ordering one fails: {error}");
            Finding::warning(
                FindingId::GatewayCertificate,
                text,
                Advice::run(LIST_CERTIFICATES),
            )
        });
        Condition::starting(names).with_findings(finding)
    });
    stored.chain(ordered).collect()
}

/// `now` is in Unix seconds.
fn expires(names: &str, certificate: &Certificate, now: i64) -> Option<Finding> {
    let left = certificate.not_after - now;
    if left >= CERT_WARN_SECS.min((certificate.not_after - certificate.not_before) / CERT_LIFETIME_DIVISOR) {
        return None;
    }
    let mut text = match left {
        ..=0 => format!("the certificate for {names} has expired"),
        1..DAY => format!("the certificate for {names} expires in {} h", left / 3600),
        _ => format!("the certificate for {names} expires in {} days", left / DAY),
    };
    if let Some(error) = &certificate.order_error {
        text.push_str(&format!(", and ordering a new one fails: {error}"));
    }
    let advice = match certificate.is_auto_renewed {
        true => Advice::run(LIST_CERTIFICATES),
        false => Advice::from(format!(
            "upload a new one with skep gateway certificate set {} --cert FILE --key FILE",
            quote(&certificate.name)
        )),
    };
    Some(match left {
        ..=0 => Finding::error(FindingId::GatewayCertificate, text, advice),
        _ => Finding::warning(FindingId::GatewayCertificate, text, advice),
    })
}
