//! Limits how much one change may put into the Raft log and into the managers' memory. A worker must not be able to stop the managers
//! with a huge report, and a typing mistake in `--replicas` must not use up their memory.
//!
//! These limits are checked before a change is written to the log, never in `apply`. So they can change without a new feature level.

use prost::Message;
use skep_model::*;

use crate::cron;
use crate::refusal::invalid;

/// The max number of tasks that one service may want at a time.
pub const MAX_TASKS: u64 = 100_000;
/// The max total size of one service's tasks, in bytes. In a snapshot, each task has a copy of the spec.
const MAX_TASKS_BYTES: u64 = 256 << 20;
/// The max size of any change, in bytes. An entry that does not fit into a message could never reach the other managers, and would block all later entries. The other half of the message is for the entries that are sent with it.
const MAX_CHANGE: usize = MAX_MESSAGE / 2;
/// The max size of a node's report about itself or about one task, in bytes. Legitimate reports have a few KiB.
const MAX_REPORT: usize = 256 << 10;
/// The max size of a plain container's names on a network, in bytes. Every node on that network receives the names.
const MAX_ATTACHMENT: usize = 16 << 10;
/// The max length of a text in a report, in bytes. [`clip`] truncates longer texts.
const MAX_TEXT: usize = 16 << 10;
/// Nodes report at most 200 networks. The search for a free subnet takes quadratic time in their number.
const MAX_LOCAL_NETWORKS: usize = 1000;

/// # Errors
/// The change is too large for its kind.
pub fn check(change: &Change) -> Result<(), Refused> {
    let (what, most, description) = match change {
        Change::CreateNode(c) => ("node's description", MAX_REPORT, c.node.description.as_ref()),
        Change::ReportNode(c) => ("node's description", MAX_REPORT, c.description.as_ref()),
        Change::CreateAttachment(_) | Change::UpdateAttachment(_) => {
            ("attachment to the network", MAX_ATTACHMENT, None)
        }
        _ => ("change", MAX_CHANGE, None),
    };
    let bytes = change.encoded_len();
    if bytes > most {
        return Err(invalid(format!(
            "the {what} is too large: it has {bytes} bytes, and the limit is {most}"
        )));
    }
    match description.map_or(0, |description| description.local_networks.len()) {
        0..=MAX_LOCAL_NETWORKS => Ok(()),
        count => Err(invalid(format!(
            "the node reports {count} local networks, and the limit is {MAX_LOCAL_NETWORKS}"
        ))),
    }
}

/// Refuses a service that wants more tasks than the managers can hold. The number of nodes is not known here, so a global service
/// counts as one task.
pub fn check_service(spec: &ServiceSpec) -> Result<(), Refused> {
    let run = cron::job(spec).map_or(1, |job| job.max_concurrent.min(job.total_completions));
    let tasks = run.max(crate::state::replicas_of(spec));
    if tasks > MAX_TASKS {
        return Err(invalid(format!(
            "the service asks for {tasks} tasks at a time, and the limit is {MAX_TASKS}"
        )));
    }
    let each = spec.encoded_len() as u64;
    if tasks * each > MAX_TASKS_BYTES {
        let most = MAX_TASKS_BYTES / each;
        return Err(invalid(format!(
            "the service asks for {tasks} tasks at a time, and a spec of {each} bytes allows {most}"
        )));
    }
    Ok(())
}

/// Truncates a text from a node. A long error is legitimate, so it must not cause the whole report to be refused.
pub fn clip(text: &mut String) {
    const MARK: &str = " [...]";
    if text.len() > MAX_TEXT {
        text.truncate(text.floor_char_boundary(MAX_TEXT - MARK.len()));
        text.push_str(MARK);
    }
}

/// Shortens a node's report about a task. The task's state is always kept, so that the swarm can act on it.
pub fn clip_status(status: &mut TaskStatus) {
    clip(&mut status.message);
    clip(&mut status.err);
    if status.encoded_len() > MAX_REPORT {
        (status.container, status.ports) = (None, Vec::new());
    }
}
