//! The conditions of volumes. A volume fails while its tasks wait for an operator to choose which data to
//! use, and after a backup was restored automatically.

use std::collections::BTreeMap;

use skep_model::api::advice::Advice;
use skep_model::api::condition::Condition;
use skep_model::api::finding::Finding;
use skep_model::*;

use super::evidence::Evidence;
use super::nodes::is_down;
use crate::duration_format::format_age;
use crate::state::{By, ClusterState};
use crate::volume_data::records::group::VolumeGroup;
use crate::volume_data::records::start_decision::Reason;
use crate::volume_data::records::{candidates, in_use, lookup, placement};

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
                false => Condition::working(&object, now),
            };
            all.insert(object, condition);
        }
    }
    for (object, finding) in find(state, now) {
        let condition = match all.remove(&object) {
            Some(condition) => condition.with_findings([finding], now),
            None => Condition::failing(&object, finding, now),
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
    found.into_iter().chain(restores).collect()
}

fn object_name(record: &VolumeRecord) -> String {
    format!("{}/{}", record.hostname, record.name)
}

fn blocked_finding(group: &VolumeGroup, record: &VolumeRecord, reason: Reason, now: Timestamp) -> Finding {
    let text = candidates::problem(group.state, record, reason);
    Finding::error(
        "volume-data",
        text,
        candidates::advice(group, record, reason, Some(now)),
    )
}

fn restored_finding(state: &ClusterState, record: &VolumeRecord, now: Timestamp) -> Option<Finding> {
    let is_recent = record.is_established && now - record.since < RESTORE_NOTICE_PERIOD;
    let backup = record.restored.as_ref().filter(|_| is_recent)?;
    let text = format!(
        "volume {} was restored on {} from backup {}, which was {} old. Later writes are lost",
        record.name,
        record.hostname,
        backup.short_id(),
        format_age((record.since - backup.at) / SECOND)
    );
    let command = format!(
        "skep volume choose {} node:{}",
        candidates::reference(state, record),
        candidates::node_reference(state, &record.node_id)
    );
    let advice = Advice::new("check the data, then confirm it", command);
    Some(Finding::warning("volume-restored", text, advice))
}
