//! Limits how much one change may put into the Raft log and into the managers' memory. A worker must not be
//! able to stop the managers with a huge report, and a typing mistake in `--replicas` must not use up their
//! memory.
//!
//! These limits are checked before a change is written to the log, never in `apply`. So they can change
//! without a new feature level.

use prost::Message;
use skep_model::*;

use crate::cron;
use crate::errors::invalid;

/// The max number of tasks that one service may request at a time.
pub const MAX_TASKS: u64 = 100_000;
/// The max total size of one service's tasks, in bytes. In a snapshot, each task has a copy of the spec.
const MAX_TASKS_BYTES: u64 = 256 << 20;
/// The max size of any change, in bytes: half of the max message size. A log entry that does not fit into a
/// message could never reach the other managers, and would block all later entries. The other half is left
/// for the entries that are sent in the same batch.
const MAX_CHANGE_BYTES: usize = MAX_MESSAGE_SIZE / 2;
/// The max size of a node's report about itself or about one task, in bytes. Legitimate reports have a few
/// KiB.
const MAX_REPORT_BYTES: usize = 256 << 10;
/// The max size of a plain container's names on a network, in bytes. Every node on that network receives the
/// names.
const MAX_ATTACHMENT_BYTES: usize = 16 << 10;
/// The max length of a text in a report, in bytes. [`truncate_text`] truncates longer texts.
const MAX_TEXT_BYTES: usize = 16 << 10;
/// The max number of findings in a node's report, and the max length of each of their fields in bytes.
const MAX_FINDINGS: usize = 50;
const MAX_FINDING_BYTES: usize = 1 << 10;
/// The max number of local networks in a node's report. Real nodes report at most 200. The search for a free
/// subnet takes quadratic time in this number.
const MAX_LOCAL_NETWORKS: usize = 1000;

/// Checks the size of a change.
///
/// # Errors
/// The change is too large for its kind.
pub fn check(change: &Change) -> Result<(), Rejection> {
    let (subject, limit, description) = match change {
        Change::CreateNode(c) => (
            "node's description",
            MAX_REPORT_BYTES,
            c.node.description.as_ref(),
        ),
        Change::ReportNode(c) => ("node's description", MAX_REPORT_BYTES, c.description.as_ref()),
        Change::CreateAttachment(_) | Change::UpdateAttachment(_) => {
            ("attachment to the network", MAX_ATTACHMENT_BYTES, None)
        }
        _ => ("change", MAX_CHANGE_BYTES, None),
    };
    let bytes = change.encoded_len();
    if bytes > limit {
        return Err(invalid(format!(
            "the {subject} is too large: it has {bytes} bytes, and the limit is {limit}"
        )));
    }
    match description.map_or(0, |description| description.local_networks.len()) {
        0..=MAX_LOCAL_NETWORKS => Ok(()),
        count => Err(invalid(format!(
            "the node reports {count} local networks, and the limit is {MAX_LOCAL_NETWORKS}"
        ))),
    }
}

/// Refuses a service that requests more tasks than the managers can hold. The number of nodes is not known
/// here, so a global service counts as one task.
pub fn check_service(spec: &ServiceSpec) -> Result<(), Rejection> {
    let run = cron::job(spec).map_or(1, |job| job.max_concurrent.min(job.total_completions));
    let tasks = run.max(crate::state::replicas_of(spec));
    if tasks > MAX_TASKS {
        return Err(invalid(format!(
            "the service requests {tasks} tasks at a time, and the limit is {MAX_TASKS}"
        )));
    }
    let spec_size = spec.encoded_len() as u64;
    if tasks * spec_size > MAX_TASKS_BYTES {
        let max_tasks = MAX_TASKS_BYTES / spec_size;
        return Err(invalid(format!(
            "the service requests {tasks} tasks at a time, and a spec of {spec_size} bytes allows {max_tasks}"
        )));
    }
    Ok(())
}

/// Truncates a text from a node. A long error is legitimate, so it must not cause the whole report to be
/// refused.
pub fn truncate_text(text: &mut String) {
    truncate(text, MAX_TEXT_BYTES);
}

fn truncate(text: &mut String, max_bytes: usize) {
    const ELLIPSIS: &str = " [...]";
    if text.len() > max_bytes {
        text.truncate(text.floor_char_boundary(max_bytes - ELLIPSIS.len()));
        text.push_str(ELLIPSIS);
    }
}

/// Returns as much of a node's findings as the swarm stores.
pub fn truncate_findings(findings: &[NodeFinding]) -> Vec<NodeFinding> {
    let mut kept = Vec::from_iter(findings.iter().take(MAX_FINDINGS).cloned());
    for finding in &mut kept {
        for field in [&mut finding.id, &mut finding.text, &mut finding.service] {
            truncate(field, MAX_FINDING_BYTES);
        }
    }
    kept
}

/// Shortens a node's report about a task. The task's state is always kept, so that the swarm can act on it.
pub fn truncate_status(status: &mut TaskStatus) {
    truncate_text(&mut status.message);
    truncate_text(&mut status.err);
    if status.encoded_len() > MAX_REPORT_BYTES {
        status.container = None;
        status.ports.clear();
    }
}
