//! Finds the object that a request for a silence means. A mistyped silence would leave the alarm on, so a
//! request must match a current finding unless it is forced. A forced request must name a known check.

use skep_model::api::condition::{Condition, State};
use skep_model::api::finding::FindingId;
use skep_model::api::silences::AddSilence;
use skep_model::api::status::Status;
use skep_model::{InvalidValue, invalid};
use skep_orchestrator::conditions::silences::{is_named, object_name};
use skep_orchestrator::state::ClusterState;

/// The max number of findings that an error suggests.
const MAX_SUGGESTIONS: usize = 10;
/// These names silence the alert rules of `packaging/prometheus/skep.rules.yml` that have no finding.
const RULE_CHECKS: [&str; 3] = ["cpu", "memory", "dropped-packets"];
/// The checks that can concern the whole swarm.
const SWARM_CHECKS: [FindingId; 3] = [FindingId::Managers, FindingId::Alerts, FindingId::Unknown];

/// Formats a check and an object as `skep silence` takes them.
pub fn describe(check: &str, object: &str) -> String {
    match object {
        "" => check.to_string(),
        _ if object.contains(' ') => format!("{check} {object:?}"),
        _ => format!("{check} {object}"),
    }
}

/// Returns the object to store in the silence. `status` is this manager's.
///
/// # Errors
/// The object is unknown or ambiguous, or it has no such finding. The message is user-facing.
pub fn resolve(state: &ClusterState, status: &Status, request: &AddSilence) -> Result<String, InvalidValue> {
    let (check, name) = (request.check.as_str(), request.object.as_str());
    if check.is_empty()
        || !check
            .chars()
            .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-')
    {
        return Err(invalid!(
            "{check:?} is not the name of a finding, such as node-down"
        ));
    }
    let finding_id = FindingId::from(check);
    let has_finding = |condition: &Condition| matches!(&condition.state, State::Failing { findings } if findings.iter().any(|one| one.id == finding_id));
    let fails = |object: &str| (status.conditions.iter()).any(|one| one.object == object && has_finding(one));
    let nodes = Vec::from_iter(state.nodes.keys().filter(|id| is_named(state, id, name)));
    let object = match nodes[..] {
        // A service may have the name of a node.
        _ if fails(name) => name,
        [id] => id.as_str(),
        [] if status.conditions.iter().any(|one| one.object == name) => name,
        [] => {
            return Err(invalid!(
                "no object has the name {name:?}. {}",
                suggestions(status)
            ));
        }
        _ => {
            let ids = Vec::from_iter(nodes.iter().map(|id| id.as_str())).join(", ");
            return Err(invalid!(
                "several nodes have the name {name}: use one of the ids {ids}"
            ));
        }
    };
    let mut listed = status.findings.iter().chain(&status.silenced);
    let is_listed = listed.any(|one| one.id == finding_id && one.object == object_name(state, object));
    let is_known = FindingId::ALL.contains(&finding_id) || RULE_CHECKS.contains(&check);
    let problem = if is_listed || fails(object) {
        return Ok(object.to_string());
    } else if !is_known {
        format!("no finding has the name {check}")
    } else if name.is_empty() && !SWARM_CHECKS.contains(&finding_id) {
        format!("{check} needs the name of a node, a service or another object")
    } else if request.force {
        return Ok(object.to_string());
    } else {
        let finding = describe(check, name);
        format!("there is no finding {finding} now: add --force to silence it in advance")
    };
    Err(invalid!("{problem}. {}", suggestions(status)))
}

fn suggestions(status: &Status) -> String {
    let findings = status.findings.iter().take(MAX_SUGGESTIONS);
    let names = Vec::from_iter(findings.map(|finding| describe(finding.id.as_str(), &finding.object)));
    match names.is_empty() {
        true => "The swarm has no findings".to_string(),
        false => format!("The swarm has: {}", names.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_model::api::finding::Finding;
    use skep_model::{Node, NodeDescription};

    use super::*;

    /// The node `db` is down, and the service `db` fails.
    fn resolved(check: &str, object: &str, force: bool) -> Result<String, InvalidValue> {
        let mut state = ClusterState::default();
        for (id, hostname) in [("id1", "db"), ("id2", "twin"), ("id3", "twin")] {
            let description = NodeDescription {
                hostname: hostname.into(),
                ..NodeDescription::default()
            };
            let node = Node {
                id: id.into(),
                description: Some(description),
                ..Node::default()
            };
            state.nodes.insert(id.into(), Arc::new(node));
        }
        let finding = |id| Finding {
            object: "db".into(),
            ..Finding::warning(id, "", "")
        };
        let status = Status {
            findings: vec![finding(FindingId::NodeDown), finding(FindingId::Service)],
            conditions: vec![
                Condition::failing("id1", finding(FindingId::NodeDown)),
                Condition::failing("db", finding(FindingId::Service)),
                Condition::failing("db", finding("gpu-lost".into())),
                Condition::working("web"),
                Condition::working(""),
            ],
            ..Status::default()
        };
        let request = AddSilence {
            check: check.into(),
            object: object.into(),
            duration: None,
            force,
        };
        resolve(&state, &status, &request)
    }

    #[test]
    fn a_node_is_stored_by_its_id_and_a_service_by_its_name() {
        assert_eq!(resolved("node-down", "db", false).unwrap(), "id1");
        assert_eq!(resolved("service", "db", false).unwrap(), "db");
        assert_eq!(resolved("service", "web", true).unwrap(), "web");
        assert_eq!(resolved("node-down", "id3", true).unwrap(), "id3");
        assert_eq!(resolved("memory", "id3", true).unwrap(), "id3");
        assert_eq!(resolved("managers", "", true).unwrap(), "");
    }

    #[test]
    fn a_finding_of_a_later_version_can_be_silenced_while_it_lasts() {
        assert_eq!(resolved("gpu-lost", "db", false).unwrap(), "db");
        assert!(resolved("gpu-lost", "web", true).is_err());
    }

    #[test]
    fn a_silence_that_would_miss_its_finding_is_refused() {
        for (check, object, force, expected) in [
            (
                "node-dwon",
                "db",
                false,
                "The swarm has: node-down db, service db",
            ),
            ("node-dwon", "db", true, "no finding has the name node-dwon"),
            ("node-down", "", true, "needs the name of a node"),
            ("service", "web", false, "add --force"),
            ("service", "wbe", true, "no object has the name \"wbe\""),
            ("node-down", "twin", true, "use one of the ids id2, id3"),
            ("Node Down", "db", true, "is not the name of a finding"),
        ] {
            let error = resolved(check, object, force).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
