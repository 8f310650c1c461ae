//! Health rules for volume data. They report tasks that wait for an operator to choose which data to use, and
//! backups that were restored automatically.

use std::collections::BTreeMap;

use skep_model::api::finding::Finding;
use skep_model::*;

use crate::duration_format::format_age;
use crate::state::{By, ClusterState};
use crate::volume_data::records::group::VolumeGroup;
use crate::volume_data::records::start_decision::Reason;
use crate::volume_data::records::{candidates, in_use, lookup, placement};

/// An automatic restore is reported for this long, unless an operator confirms it.
const RESTORE_NOTICE_PERIOD: Nanos = 7 * 24 * 3600 * SECOND;

/// Returns the findings, each with the object that it concerns. `now` is in nanoseconds.
pub fn find(state: &ClusterState, now: Timestamp) -> Vec<(String, Finding)> {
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
    let remedy = format!(
        "check the data, then confirm it: skep volume choose {} node:{}",
        candidates::reference(state, record),
        candidates::node_reference(state, &record.node_id)
    );
    Some(Finding::warning("volume-restored", text, remedy))
}
