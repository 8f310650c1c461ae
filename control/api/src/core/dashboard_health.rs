//! Derives the colour of each service on the dashboard, and its reasons, from the conditions.

use std::collections::BTreeMap;

use skep_model::api::condition::{Condition, Reporting, State};
use skep_model::api::finding::{Finding, FindingId, Severity};

use super::dashboard_events::ServiceHealth;

const KINDS: [&str; 4] = ["service", "cron-job", "route", "published-port"];

/// Returns the health of each service, by name.
pub fn service_health(conditions: &[Condition]) -> BTreeMap<String, ServiceHealth> {
    let mut services = BTreeMap::new();
    for condition in conditions {
        if !KINDS.contains(&condition.kind.as_str()) {
            continue;
        }
        let health = match &condition.state {
            State::Working => ServiceHealth::Working,
            State::Starting => ServiceHealth::Starting,
            State::Unknown { .. } => ServiceHealth::Unknown,
            State::Failing { findings } if findings.iter().any(is_failure) => ServiceHealth::Error,
            State::Failing { .. } => ServiceHealth::Warning,
        };
        // A published port is named `SERVICE:PORT/PROTOCOL`.
        let name = condition.object.split(':').next().unwrap_or_default();
        let worst = services.entry(name.to_string()).or_insert(health);
        *worst = health.max(*worst);
    }
    services
}

/// A crash loop is only a warning while some task may serve, but it must not look like a service that starts.
fn is_failure(finding: &Finding) -> bool {
    finding.severity == Severity::Error || matches!(finding.id, FindingId::CrashLoop | FindingId::EarlyCrash)
}

/// Returns the findings that colour a service, but that the status omits because it lists their cause.
pub fn effects(conditions: &[Condition]) -> Vec<Finding> {
    let mut all = Vec::new();
    for one in conditions.iter().filter(|one| KINDS.contains(&one.kind.as_str())) {
        if let (Reporting::ByCause, State::Failing { findings }) = (one.reporting, &one.state) {
            for mut finding in findings.iter().cloned() {
                finding.object.clone_from(&one.object);
                all.push(finding);
            }
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_loop_is_an_error() {
        for (id, expected) in [
            (FindingId::CrashLoop, ServiceHealth::Error),
            (FindingId::EarlyCrash, ServiceHealth::Error),
            (FindingId::Update, ServiceHealth::Warning),
        ] {
            let condition = Condition {
                kind: "service".to_string(),
                ..Condition::failing("web", Finding::warning(id, "text", ""))
            };
            assert_eq!(service_health(&[condition])["web"], expected);
        }
    }

    #[test]
    fn a_port_that_fails_on_a_node_is_an_effect() {
        let port = |object, reporting| Condition {
            kind: "published-port".to_string(),
            ..Condition::failing(object, Finding::error(FindingId::Node, "text", "")).reported(reporting)
        };
        let found = effects(&[
            port("web:80/tcp", Reporting::ByCause),
            port("db:1/tcp", Reporting::Everywhere),
        ]);
        assert_eq!(
            Vec::from_iter(found.into_iter().map(|finding| finding.object)),
            ["web:80/tcp"]
        );
    }

    #[test]
    fn a_service_has_the_worst_health_of_its_parts() {
        let failing = |object| Condition::failing(object, Finding::error(FindingId::Service, "text", ""));
        let conditions = [
            ("service", Condition::working("web")),
            ("route", failing("web")),
            ("published-port", failing("mail:25/tcp")),
            ("service", Condition::starting("mail")),
            ("service", Condition::working("db")),
            ("volume", failing("db")),
        ];
        let conditions = conditions.map(|(kind, condition)| Condition {
            kind: kind.to_string(),
            ..condition
        });
        let expected = [
            ("db", ServiceHealth::Working),
            ("mail", ServiceHealth::Error),
            ("web", ServiceHealth::Error),
        ];
        let expected = expected.map(|(name, health)| (name.to_string(), health));
        assert_eq!(service_health(&conditions), expected.into());
    }
}
