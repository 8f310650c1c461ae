//! Keeps the recent versions of a port's task list, so that the eBPF programs can compute a flow's earlier
//! rows.
//!
//! Each record is valid for a range of versions. When a task is removed or starts to drain, its record is
//! retired instead of deleted.

use std::time::Duration;

use skep_ebpf_common::{TaskValue, VERSIONS_PER_S, is_recent};

use crate::core::backend_rows::MAX_TASKS;

/// Returns the task list's version for a change at `now` (CLOCK_MONOTONIC). The result is higher than
/// `previous`.
pub fn next_version(previous: u32, now: Duration) -> u32 {
    ((now * VERSIONS_PER_S).as_secs() as u32).max(previous + 1)
}

/// The current tasks of a list.
pub fn current(records: &[TaskValue]) -> &[TaskValue] {
    &records[..records.partition_point(|task| task.until == TaskValue::CURRENT)]
}

/// Returns the records of `old`, updated so that `tasks` are the current tasks from `version` on. Returns
/// `None` if the tasks are unchanged. `tasks` must be sorted by hash. Records that were retired long before
/// `now_s` are dropped.
pub fn update(old: &[TaskValue], tasks: &[TaskValue], version: u32, now_s: u32) -> Option<Vec<TaskValue>> {
    let (before, retired) = old.split_at(current(old).len());
    if before.len() == tasks.len() && before.iter().zip(tasks).all(|(a, b)| is_same(a, b)) {
        return None;
    }
    if tasks.is_empty() {
        return Some(Vec::new());
    }
    let stamp = |task: &TaskValue| TaskValue {
        since: find(before, task).map_or(version, |old| old.since),
        ..*task
    };
    let mut records: Vec<TaskValue> = tasks.iter().map(stamp).collect();
    let removed = before.iter().filter(|task| find(tasks, task).is_none());
    records.extend(removed.map(|task| TaskValue {
        until: version,
        ..*task
    }));
    records.extend(retired.iter().filter(|task| is_recent(task.until, now_s)));
    // If the list is too long, drop the oldest retired records, which are at its end.
    records.truncate(MAX_TASKS);
    Some(records)
}

fn find<'a>(sorted: &'a [TaskValue], task: &TaskValue) -> Option<&'a TaskValue> {
    let index = sorted.binary_search_by_key(&task.task_hash, |other| other.task_hash);
    sorted.get(index.ok()?).filter(|other| is_same(other, task))
}

fn is_same(a: &TaskValue, b: &TaskValue) -> bool {
    *a == TaskValue { since: a.since, ..*b }
}
