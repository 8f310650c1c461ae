//! The conditions of the swarm's settings: labels, the feature level, and the alert channel.

use skep_model::SECOND;
use skep_model::api::advice::Advice;
use skep_model::api::condition::{Condition, Reporting};
use skep_model::api::finding::{Finding, FindingId};

use super::claims;
use super::evidence::Evidence;
use crate::state::ClusterState;
use crate::{feature_level, labels};

/// Users get a warning this many seconds before the feature level rises automatically.
const LEVEL_NOTICE_SECS: i64 = 2 * 24 * 3600;

/// The swarm always has a condition. Another object has one only if a label, name or address has no effect.
pub fn conditions(state: &ClusterState, evidence: &Evidence) -> Vec<Condition> {
    let swarm = Condition::working("swarm").with_findings(level_raise_is_near(state, evidence));
    let labels = labels::stored_warnings(state)
        .into_iter()
        .map(|(object, warning)| {
            let finding = Finding::warning(
                FindingId::Label,
                format!("{object}: {warning}"),
                "fix or remove the label",
            );
            Condition::failing(&object, finding)
        });
    let ignored = claims::taken_names(state)
        .into_iter()
        .chain(claims::excluded_proxy(state))
        .map(|(object, finding)| Condition::failing(&object, finding).reported(Reporting::WithoutAlert));
    [swarm].into_iter().chain(labels).chain(ignored).collect()
}

/// Warns that the feature level will soon rise automatically. After that, no node can go back to the previous
/// version.
fn level_raise_is_near(state: &ClusterState, evidence: &Evidence) -> Option<Finding> {
    let left = feature_level::auto_raise_at(state)? / SECOND - evidence.now;
    let from = state.level();
    let to = feature_level::common_level(state);
    let hours = left.max(0) / 3600;
    let text = format!(
        "the swarm's feature level rises from {from} to {to} by itself in {hours} h, and no node can go back to the previous version of Skep after that"
    );
    let explanation = "install the previous version on one node to wait longer; see the nodes' versions";
    let advice = Advice::new(explanation, "skep upgrade status").or_last_resort(
        "if the new version works, finish the upgrade",
        "the way back",
        "skep upgrade finish",
    );
    (left <= LEVEL_NOTICE_SECS).then(|| Finding::warning(FindingId::FeatureLevel, text, advice))
}

/// Only a delivered message shows that the channel works. The leader sends one to each new channel, so the
/// channel is starting only for a few seconds.
///
/// A broken alert channel triggers no alert, because that alert could not be delivered.
pub fn alert_channel(_: &ClusterState, evidence: &Evidence) -> Vec<Condition> {
    let channels = evidence.alert_channel.iter().map(|channel| {
        let finding = channel.error.as_ref().map(|error| {
            let text = format!("alerts cannot be sent to {}: {error}", channel.server);
            let explanation = "fix the server, or give another address with skep alert on. Then try \
                               'skep alert test'. See the last error";
            let advice = Advice::new(explanation, "skep alert status");
            Finding::warning(FindingId::Alerts, text, advice)
        });
        let condition = match channel.delivered_at {
            Some(_) => Condition::working(""),
            None => Condition::starting(""),
        };
        condition.with_findings(finding).reported(Reporting::WithoutAlert)
    });
    channels.collect()
}
