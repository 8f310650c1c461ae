//! The conditions of the gateway's routes and certificates.

use skep_model::Timestamp;
use skep_model::api::advice::Advice;
use skep_model::api::condition::Condition;
use skep_model::api::finding::Finding;

use super::backends::without_task;
use super::evidence::{Certificate, Evidence};
use crate::gateway::{gateway, has_skep_route};
use crate::state::ClusterState;

/// A certificate is reported when less than `1 / CERT_LIFETIME_DIVISOR` of its lifetime remains. Renewal
/// starts when a third remains.
pub const CERT_LIFETIME_DIVISOR: i64 = 6;
/// A certificate is never reported while it is valid for more than this many seconds.
pub const CERT_WARN_SECS: i64 = 14 * DAY;
const DAY: i64 = 24 * 3600;
const LIST_CERTIFICATES: &str = "skep gateway certificate ls";

/// A route needs a task of the gateway, and a task of its own service.
pub fn routes(state: &ClusterState, evidence: &Evidence) -> Vec<Condition> {
    let now = evidence.time();
    let no_gateway_task = gateway(state).and_then(|gateway| without_task(state, gateway, now));
    let all = evidence.routes.iter().map(|(service, errors)| {
        let finding = errors.first().map(|error| {
            let text = format!("service {service}: {error}");
            Finding::warning("gateway-route", text, Advice::run("skep gateway ls"))
        });
        let no_backend = || without_task(state, state.service_named(service)?, now);
        let condition = match no_gateway_task.clone().or_else(no_backend) {
            Some(cause) if finding.is_none() => Condition {
                object: service.clone(),
                ..cause
            },
            _ => Condition::working(service, now),
        };
        condition.with_findings(finding, now)
    });
    all.chain(routes_without_gateway(state, now)).collect()
}

fn routes_without_gateway(state: &ClusterState, now: Timestamp) -> Vec<Condition> {
    if gateway(state).is_some() {
        return Vec::new();
    }
    let specs = state.services.values().map(|service| &service.spec);
    let all = specs.filter(|spec| has_skep_route(&spec.labels)).map(|spec| {
        let text = format!("service {} has a route, but the gateway is off", spec.name);
        let advice = Advice::new(
            "remove its skep.http labels; or start the gateway, which publishes ports 80 and 443",
            "skep gateway on",
        );
        Condition::failing(&spec.name, Finding::warning("gateway-route", text, advice), now)
    });
    all.collect()
}

pub fn certificates(_: &ClusterState, evidence: &Evidence) -> Vec<Condition> {
    let now = evidence.time();
    let stored = evidence.certificates.iter().map(|(names, certificate)| {
        Condition::working(&certificate.name, now)
            .with_findings(expires(names, certificate, evidence.now), now)
    });
    let ordered = evidence.first_orders.iter().map(|(names, error)| {
        let finding = error.as_ref().map(|error| {
            let text = format!("there is no certificate for {names}, and ordering one fails: {error}");
            Finding::warning("gateway-certificate", text, Advice::run(LIST_CERTIFICATES))
        });
        Condition::starting(names).with_findings(finding, now)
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
            certificate.name
        )),
    };
    Some(match left {
        ..=0 => Finding::error("gateway-certificate", text, advice),
        _ => Finding::warning("gateway-certificate", text, advice),
    })
}
