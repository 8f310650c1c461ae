//! The conditions of standbys. A standby fails if it is missing or too old, its source is down, its lease
//! cannot work, or a failover has left newer data behind.

use skep_model::api::advice::Advice;
use skep_model::api::condition::Condition;
use skep_model::api::finding::{Finding, FindingId};
use skep_model::shell::quote;
use skep_model::*;

use super::evidence::Evidence;
use crate::duration_format::format_age;
use crate::state::ClusterState;
use crate::volume::replication::policy::{self, ConsistencyGroup, Settings, is_too_old, stall_reason};
use crate::volume::replication::{failover, lease};
use crate::volume_data::replication_labels::{self as labels, FAILOVER, NODES};

/// Problems with an initial sync or a new lease are reported only after this time.
const GRACE_PERIOD: Nanos = 120 * SECOND;
/// After a failover, the newer data that remains on the old node is reported for this long.
const RETAINED_NOTICE_PERIOD: Nanos = 7 * 24 * 3600 * SECOND;

/// The evidence for a standby is its newest recovery point.
pub fn conditions(state: &ClusterState, evidence: &Evidence) -> Vec<Condition> {
    let now = evidence.time();
    let mut all = Vec::new();
    for group in policy::all_groups(state) {
        let object = format!(
            "{}/{}",
            state.name_of_node(group.node_id),
            group.volumes.join(",")
        );
        let findings = match &group.settings {
            Ok(settings) if state.may_run(group.node_id) => {
                vec![
                    standby_is_stale(state, &group, now),
                    lease_is_missing(state, &group, settings, now),
                ]
            }
            Ok(_) => vec![data_node_is_down(state, &group, now)],
            Err(excluded) => vec![label_has_no_effect(state, &group, &excluded.reason)],
        };
        let findings = Vec::from_iter(findings.into_iter().flatten());
        // Nobody has asked for a standby of an excluded group.
        if group.settings.is_err() && findings.is_empty() {
            continue;
        }
        let complete = group.best_standby(state).filter(|standby| standby.is_complete());
        let condition = match complete.and_then(|standby| standby.newest_at()) {
            _ if !state.may_run(group.node_id) => {
                let cause = format!("node {} is down", state.name_of_node(group.node_id));
                Condition::unknown_because(&object, cause)
            }
            Some(_) => Condition::working(&object),
            None => Condition::starting(&object),
        };
        all.push(condition.with_findings(findings));
    }
    for (name, volume_move) in failover::retained_data(state)
        .filter(|(_, volume_move)| now - volume_move.meta.updated_at < RETAINED_NOTICE_PERIOD)
    {
        let from = state.name_of_node(&volume_move.from);
        let to = state.name_of_node(&volume_move.to);
        let text = format!(
            "{from} has kept {name}. That data may have writes that the standby on {to} lacked when it took over"
        );
        let volume = quote(name);
        let explanation = format!("save what you need, or keep it with skep volume forget {volume}; find it");
        let advice = Advice::new(explanation, "skep volume ls").or_last_resort(
            "if you do not need that data, remove it",
            "those writes",
            format!("skep volume rm {volume}"),
        );
        let finding = Finding::warning(FindingId::VolumeRetained, text, advice);
        all.push(Condition::failing(&format!("{from}/{name}"), finding));
    }
    all
}

fn subject(state: &ClusterState, group: &ConsistencyGroup) -> String {
    format!(
        "{} on {}",
        group.volumes.join(", "),
        state.name_of_node(group.node_id)
    )
}

fn standby_is_stale(state: &ClusterState, group: &ConsistencyGroup, now: Timestamp) -> Option<Finding> {
    let subject = subject(state, group);
    let others = || state.ready_nodes().filter(|node| node.id != group.node_id);
    let text = match group.best_standby(state) {
        None if others().any(|node| group.allows(state, node)) => return None,
        None if others().next().is_some() => {
            format!("{subject} has no standby, because the label {NODES} allows no other ready node")
        }
        None => format!("{subject} has no standby, because no other node is ready"),
        // Report an initial sync only if it has stalled, because it may take hours.
        Some(replication) if !replication.is_complete() && now - replication.created_at > GRACE_PERIOD => {
            format!(
                "{subject} has no standby yet: {}",
                stall_reason(state, replication)?
            )
        }
        Some(replication) if replication.is_complete() && is_too_old(replication, now) => {
            let reason = stall_reason(state, replication)
                .unwrap_or_else(|| "sending the changes takes that long".to_string());
            format!(
                "the standby copy of {subject} is {} old: {reason}",
                format_age(now.saturating_sub(replication.newest_at()?) / SECOND)
            )
        }
        Some(_) => return None,
    };
    Some(Finding::warning(
        FindingId::VolumeReplication,
        text,
        Advice::run("skep volume replication status"),
    ))
}

fn lease_is_missing(
    state: &ClusterState,
    group: &ConsistencyGroup,
    settings: &Settings,
    now: Timestamp,
) -> Option<Finding> {
    settings.failover_timeout?;
    let standby = group
        .best_standby(state)
        .and_then(|replication| state.nodes.get(&replication.to));
    let (reason, advice) = match group.lease(state) {
        None if state.nodes.len() < 3 => (
            "that takes three nodes".to_string(),
            "add a node, or fail over by hand",
        ),
        Some(lease) if !lease.is_armed && now - lease.since > GRACE_PERIOD => {
            let names: Vec<&str> = lease.witnesses.iter().map(|id| state.name_of_node(id)).collect();
            (
                format!("its witnesses {} do not respond", names.join(", ")),
                "start them, and open UDP port 7949 between the nodes",
            )
        }
        _ => (
            group.linked.unschedulable_reason(standby?, &[])?,
            "let the standby node run the service",
        ),
    };
    let text = format!(
        "{} cannot fail over automatically: {reason}",
        subject(state, group)
    );
    Some(Finding::warning(FindingId::VolumeLease, text, advice))
}

fn label_has_no_effect(state: &ClusterState, group: &ConsistencyGroup, reason: &str) -> Option<Finding> {
    let mut services = group
        .linked
        .tasks()
        .iter()
        .filter_map(|task| state.services.get(&task.service_id));
    services.find(|service| labels::failover_timeout(&service.spec).is_some())?;
    let text = format!(
        "{} cannot fail over, because it has no standby: {reason}",
        subject(state, group)
    );
    Some(Finding::warning(
        FindingId::VolumeLease,
        text,
        format!("fix the cause, or remove the label {FAILOVER}"),
    ))
}

fn data_node_is_down(state: &ClusterState, group: &ConsistencyGroup, now: Timestamp) -> Option<Finding> {
    let replication = *failover::complete_standbys(state, group.node_id, &group.volumes).first()?;
    if failover::in_progress(state, group.node_id, &group.volumes).is_some() {
        return None;
    }
    let volumes = group.volumes.join(", ");
    let from = state.name_of_node(group.node_id);
    let to = state.name_of_node(&replication.to);
    let age = format_age(now.saturating_sub(replication.newest_at()?) / SECOND);
    let mut text = format!("{from} is down, and has {volumes}. {to} has a standby copy that is {age} old");
    match (
        failover::propose(state, group.node_id, &group.volumes),
        group.lease(state),
    ) {
        (Err(reason), _) => text += &format!(", but it cannot take over: {reason}"),
        (Ok(proposal), Some(lease))
            if lease.is_revoked() && lease::loses_too_much(state, lease, &proposal) =>
        {
            text += ". That copy is too old for automatic failover";
        }
        (_, Some(lease)) if lease.is_armed => {
            let wait = format_age(lease.terms.after / SECOND);
            text += &format!(
                ". It takes over automatically when a majority of witnesses have lost contact with {from} for {wait}"
            );
        }
        _ => {}
    }
    let advice = failover::recovery_advice(state, group.node_id);
    Some(Finding::error(FindingId::VolumeFailover, text, advice))
}
