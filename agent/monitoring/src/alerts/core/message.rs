//! The JSON of an alert. Its field `text` is for people, in the form that Slack and Mattermost expect. Its
//! field `alerts` is for programs.

use serde::Serialize;
use skep_common::time_format::format_time;
use skep_model::api::advice::Advice;
use skep_model::api::finding::Severity;

use super::tracker::{DueAlerts, TrackedIssue};

/// The max length of the alerts in `text`, in bytes. The rest are only counted. Discord refuses over 2,000 characters.
const MAX_TEXT_LENGTH: usize = 1900;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Message {
    pub text: String,
    /// The swarm's id.
    pub swarm: String,
    pub alerts: Vec<Alert>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Alert {
    /// The alert's id, which is the same when it fires and when it resolves. If the issue recurs, it gets a
    /// new id.
    pub id: String,
    pub state: State,
    /// Kind of issue, as in docs/reference/troubleshooting.md.
    pub check: String,
    /// See [`skep_model::api::finding::Finding::object`].
    pub object: String,
    pub severity: Severity,
    pub text: String,
    pub advice: Advice,
    /// When the issue began, in RFC 3339.
    pub since: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended: Option<String>,
}

/// The state of an alert, in Prometheus's terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Firing,
    Resolved,
}

pub fn message(due: &DueAlerts, swarm: &str) -> Message {
    let firing_alerts = due.firing.iter().map(|entry| alert(entry, State::Firing));
    let ended = due.resolved.iter().map(|entry| alert(entry, State::Resolved));
    let alerts: Vec<Alert> = firing_alerts.chain(ended).collect();
    Message {
        text: format_text(&alerts),
        swarm: swarm.to_string(),
        alerts,
    }
}

pub fn test_message(swarm: &str, node: &str) -> Message {
    Message {
        text: escape_mentions(&format!(
            "Test: alerts of the swarm arrive here. Node {node} sent this."
        )),
        swarm: swarm.to_string(),
        alerts: Vec::new(),
    }
}

/// The message that a new webhook gets once.
pub fn first_message(swarm: &str) -> Message {
    Message {
        text: "Alerts of the swarm arrive here from now on.".to_string(),
        swarm: swarm.to_string(),
        alerts: Vec::new(),
    }
}

fn alert((key, issue): &(String, TrackedIssue), state: State) -> Alert {
    let finding = &issue.finding;
    Alert {
        id: format!("{key}/{}", issue.since),
        state,
        check: finding.id.to_string(),
        object: finding.object.clone(),
        severity: finding.severity,
        text: finding.text.clone(),
        advice: finding.advice.clone(),
        since: format_time(issue.since),
        ended: issue
            .gone_at
            .filter(|_| state == State::Resolved)
            .map(format_time),
    }
}

/// Lists as many alerts as fit. Advice is never cut, because a part of a command may be harmful.
fn format_text(alerts: &[Alert]) -> String {
    let mut text = String::new();
    for (number, alert) in alerts.iter().enumerate() {
        let (headline, advice) = match &alert.ended {
            Some(ended) => (
                format!("Resolved: {} (from {} to {ended})", alert.text, alert.since),
                Vec::new(),
            ),
            None => (
                format!("Alert: {} (since {})", alert.text, alert.since),
                alert.advice.lines("    "),
            ),
        };
        let headline = escape_mentions(&headline);
        let whole = advice.iter().fold(headline.clone(), |all, line| {
            format!("{all}\n{}", escape_mentions(line))
        });
        if text.len() + whole.len() <= MAX_TEXT_LENGTH {
            text += &format!("{whole}\n");
        } else if number == 0 {
            text = format!(
                "{}…\n",
                &headline[..headline.floor_char_boundary(MAX_TEXT_LENGTH)]
            );
        } else {
            return format!("{text}and {} more: skep alert ls", alerts.len() - number);
        }
    }
    text.trim_end().to_string()
}

/// Chat services treat `<!channel>`, `@channel` and `@name` as commands to notify people, and container errors
/// may contain any text. Only the digest of an image keeps its `@`.
fn escape_mentions(text: &str) -> String {
    let text = text.replace('<', "‹").replace('>', "›");
    text.replace('@', "＠").replace("＠sha256:", "@sha256:")
}

#[cfg(test)]
mod tests {
    use skep_model::api::finding::{Finding, FindingId};
    use skep_orchestrator::conditions::HealthIssue;

    use super::*;
    use crate::alerts::core::tracker::AlertTracker;

    fn due(count: usize) -> DueAlerts {
        let mut memory = AlertTracker::default();
        let issue = |number| {
            let text = format!("service s{number}: <!channel>");
            HealthIssue::new(
                &format!("s{number:02}"),
                Finding::error(FindingId::Service, text, "fix it"),
            )
        };
        memory.observe((0..count).map(issue).collect(), 0, 0);
        memory.due(0, 0).unwrap()
    }

    #[test]
    fn message_has_text_and_json_fields() {
        let mut due = due(1);
        let firing_message = message(&due, "swarm1");
        assert_eq!(
            firing_message.text,
            "Alert: service s0: ‹!channel› (since 1970-01-01T00:00:00Z)\n    fix: fix it"
        );
        let body = serde_json::to_value(&firing_message).unwrap();
        assert_eq!(body["alerts"][0]["state"], "firing");
        assert_eq!(body["alerts"][0]["text"], "service s0: <!channel>");
        due.resolved = std::mem::take(&mut due.firing);
        due.resolved[0].1.gone_at = Some(60);
        let ended = message(&due, "swarm1");
        assert!(
            ended.text.starts_with("Resolved: ") && ended.text.contains("to 1970-01-01T00:01:00Z"),
            "{}",
            ended.text
        );
        assert_eq!(ended.alerts[0].id, firing_message.alerts[0].id);
    }

    #[test]
    fn text_notifies_nobody() {
        assert_eq!(
            escape_mentions("@channel x@everyone db@sha256:0"),
            "＠channel x＠everyone db@sha256:0"
        );
    }

    #[test]
    fn many_issues_are_batched_into_one_message() {
        let message = message(&due(100), "");
        let shown = message.text.matches("fix: fix it").count();
        assert!(
            shown > 20
                && message
                    .text
                    .ends_with(&format!("it\nand {} more: skep alert ls", 100 - shown))
        );
        assert_eq!(message.alerts.len(), 100);
    }

    #[test]
    fn text_fits_discord_and_cuts_no_command() {
        for (count, length) in [(1, 10), (8, 300), (1, 1850), (3, 5000)] {
            for letter in ["x", "@", "😀"] {
                let mut due = due(count);
                for (_, issue) in &mut due.firing {
                    issue.finding.text = letter.repeat(length);
                    issue.finding.advice = Advice::run("docker service rm web_old");
                }
                let text = message(&due, "").text;
                assert!(
                    text.starts_with("Alert: ") && text.encode_utf16().count() <= 2000,
                    "{text}"
                );
                assert_eq!(text.matches("run:").count(), text.matches("web_old").count());
            }
        }
    }
}
