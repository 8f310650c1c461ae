//! The conditions of volumes. A volume fails while its tasks wait for an operator to choose which data to
//! use. It also fails if a service may have other data than its user expects: after an automatic restore,
//! after a start without the earlier data, and while services see different volumes of one name.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::api::advice::Advice;
use skep_model::api::condition::Condition;
use skep_model::api::finding::{Finding, FindingId};
use skep_model::shell::inline;
use skep_model::*;

use super::evidence::Evidence;
use super::nodes::is_down;
use crate::duration_format::format_age;
use crate::state::{By, ClusterState, mode_of, replicas_of};
use crate::volume_data::local_volumes;
use crate::volume_data::pin_advice::unpin_command;
use crate::volume_data::records::group::VolumeGroup;
use crate::volume_data::records::lookup::Affinity;
use crate::volume_data::records::start_decision::Reason;
use crate::volume_data::records::{candidates, in_use, lookup, placement, unrecorded};

/// An automatic restore is reported for this long, unless an operator confirms it.
const RESTORE_NOTICE_PERIOD: Nanos = 7 * 24 * 3600 * SECOND;

pub fn conditions(state: &ClusterState, evidence: &Evidence) -> Vec<Condition> {
    let now = evidence.time();
    let mut all = BTreeMap::new();
    // The volume of a removed node matters only if a task waits for it, and that is a finding.
    for node in state.nodes.values() {
        for record in in_use::watched_on(state, &node.id) {
            let object = object_name(record);
            let condition = match is_down(node) {
                true => Condition::unknown_because(&object, format!("node {} is down", record.hostname)),
                false => Condition::working(&object),
            };
            all.insert(object, condition);
        }
    }
    for (object, finding) in find(state, now) {
        let condition = match all.remove(&object) {
            Some(condition) => condition.with_findings([finding]),
            None => Condition::failing(&object, finding),
        };
        all.insert(object, condition);
    }
    all.into_values().collect()
}

/// Returns the findings, each with the object that it concerns.
fn find(state: &ClusterState, now: Timestamp) -> Vec<(String, Finding)> {
    let pending = state
        .tasks
        .marked(By::Waiting)
        .map(|task| VolumeGroup::for_task(state, task));
    let notable = || state.volumes.marked(By::Notable).map(|record| &**record);
    let outdated = notable().filter(|record| lookup::newer_replica(record).is_some());
    let suspect = outdated.chain(in_use::unavailable(state));
    let mut found = BTreeMap::new();
    for group in pending.chain(VolumeGroup::for_volumes(state, suspect)) {
        if let Some((record, reason)) = placement::failed_precondition(&group) {
            found.insert(object_name(record), blocked_finding(&group, record, reason, now));
        }
    }
    let restores =
        notable().filter_map(|record| Some((object_name(record), restored_finding(state, record, now)?)));
    let fresh = notable().filter_map(|record| Some((object_name(record), fresh_finding(state, record)?)));
    let all = found.into_iter().chain(restores).chain(fresh);
    all.chain(split_names(state)).collect()
}

fn object_name(record: &VolumeRecord) -> String {
    format!("{}/{}", record.hostname, record.name)
}

fn blocked_finding(group: &VolumeGroup, record: &VolumeRecord, reason: Reason, now: Timestamp) -> Finding {
    let text = candidates::problem(group.state, record, reason);
    Finding::error(
        FindingId::VolumeData,
        text,
        candidates::advice(group, record, reason, Some(now)),
    )
}

fn restored_finding(state: &ClusterState, record: &VolumeRecord, now: Timestamp) -> Option<Finding> {
    let is_recent = record.is_established && now - record.since < RESTORE_NOTICE_PERIOD;
    let backup = record.restored.as_ref().filter(|_| is_recent)?;
    let text = format!(
        "volume {} on {} was restored from backup {}, which was {} old. Later writes are lost",
        record.name,
        record.hostname,
        backup.short_id(),
        format_age((record.since - backup.at) / SECOND)
    );
    let advice = confirm_advice(state, record, "check the data");
    Some(Finding::warning(FindingId::VolumeRestored, text, advice))
}

fn confirm_advice(state: &ClusterState, record: &VolumeRecord, fix: &str) -> Advice {
    let explanation = format!("{fix}; see which data exists");
    let confirm = candidates::choose_node_command(state, record, &record.node_id);
    let advice = Advice::new(explanation, candidates::list_command(state, record));
    advice.or_last_resort("if the data is as intended, confirm it", "this warning", confirm)
}

/// Reports a volume in use that lacks the earlier data of its slot or of a removed service.
fn fresh_finding(state: &ClusterState, record: &VolumeRecord) -> Option<Finding> {
    let host = record.earlier_host.as_ref().filter(|_| record.is_established)?;
    lookup::live_tasks(state, record).next()?;
    let mut text = format!(
        "volume {} on {} started without the earlier data from {host}",
        record.name, record.hostname
    );
    let returned = record.replicas.iter().map(|replica| &replica.node_id);
    let left = local_volumes::named(state, &record.name)
        .filter(|other| other.hostname == *host && lookup::is_pinned(state, other));
    let missed = unrecorded::nodes(state, &record.name).into_iter();
    let missed = missed.filter(|node_id| state.name_of_node(node_id) == host);
    let mut holders = returned.chain(left.map(|other| &other.node_id)).chain(missed);
    let mut advice = confirm_advice(state, record, "check the data");
    if let Some(node_id) = holders.find(|node_id| **node_id != record.node_id) {
        let node = state.name_of_node(node_id);
        text += &format!(", which {node} has now");
        let confirm = candidates::choose_node_command(state, record, &record.node_id);
        let fix = format!("check the data, then confirm it with {}", inline(&confirm));
        advice = confirm_advice(state, record, &fix).or_last_resort(
            format!("if you need the earlier data instead, let the tasks run on {node}"),
            "the later writes",
            candidates::choose_node_command(state, record, node_id),
        );
    }
    Some(Finding::warning(FindingId::VolumeFresh, text, advice))
}

/// Reports the services with one replica that mount a name on another node than its oldest writer does.
fn split_names(state: &ClusterState) -> Vec<(String, Finding)> {
    let is_single = |spec: &ServiceSpec| mode_of(spec) == "replicated" && replicas_of(spec) == 1;
    let mut services = Vec::from_iter(
        state
            .services
            .values()
            .filter(|service| !service.spec.task.container.mounts.is_empty() && is_single(&service.spec)),
    );
    services.sort_by_key(|service| service.meta.created_at);
    let mut users: BTreeMap<String, Vec<(&Task, bool)>> = BTreeMap::new();
    for task in services
        .iter()
        .flat_map(|service| state.tasks.by(By::RunsFor, &service.id))
    {
        for mount in lookup::mounts(state, task) {
            if mount.affinity != Affinity::Off && !task.is_data_non_local {
                users
                    .entry(mount.name)
                    .or_default()
                    .push((task, mount.is_written));
            }
        }
    }
    let findings = users
        .iter()
        .map(|(name, users)| split_findings(state, name, users));
    findings.flatten().collect()
}

/// Returns a finding for each further node on which `users` mount the name, unless a user has confirmed that
/// node's volume. `users` has the tasks, oldest service first, and whether each writes to the volume.
fn split_findings(state: &ClusterState, name: &str, users: &[(&Task, bool)]) -> Vec<(String, Finding)> {
    let record_of = |task: &Task| local_volumes::record(state, &task.node_id, name);
    let writers = users.iter().filter(|(_, is_written)| *is_written);
    let writers = writers.filter_map(|(task, _)| Some((task, record_of(task)?)));
    let first = writers.min_by_key(|(_, record)| record.is_separate);
    let Some((writer, record)) = first.filter(|(_, record)| record.state() != VolumeState::External) else {
        return Vec::new();
    };
    let mut nodes = BTreeSet::from([&writer.node_id]);
    let others = users.iter().map(|(other, _)| *other);
    let others = others.filter(|other| other.service_id != writer.service_id && nodes.insert(&other.node_id));
    let finding = |other: &Task| {
        let text = format!(
            "services {} on {} and {} on {} see different files in volume {name}",
            writer.service.name,
            record.hostname,
            other.service.name,
            state.name_of_node(&other.node_id)
        );
        let fix = "let both run on one node, or rename one volume";
        let (object, advice) = match record_of(other) {
            Some(own) if own.is_separate => return None,
            Some(own) => (own, confirm_advice(state, own, fix)),
            // A service that only reads has no record to confirm.
            None => {
                let explanation = format!("{fix}; see the volumes");
                let advice = Advice::new(explanation, "skep volume ls").or_last_resort(
                    "if the services are meant to see different files, accept it",
                    format!("the pin of {} to its volumes", other.service.name),
                    unpin_command(&other.service.name),
                );
                (record, advice)
            }
        };
        Some((
            object_name(object),
            Finding::warning(FindingId::VolumeSplit, text, advice),
        ))
    };
    others.filter_map(finding).collect()
}
