//! Explains to users why the tasks of a volume are waiting, and lists the data that `skep volume choose`
//! offers.

use std::collections::BTreeSet;

use skep_model::api::advice::Advice;
use skep_model::shell::quote;
use skep_model::*;

use super::group::VolumeGroup;
use super::start_decision::Reason;
use super::{lookup, unrecorded};
use crate::duration_format::format_age;
use crate::state::ClusterState;
use crate::volume_data::local_volumes;

/// A version of the volume's data that a user can pick with `skep volume choose`.
pub struct Candidate {
    /// The name that selects this candidate in `skep volume choose`.
    pub name: String,
    pub description: String,
    /// The timestamp of the data, if it is known.
    pub at: Option<Timestamp>,
}

impl Candidate {
    /// Formats the candidate for users. With `now`, the text shows the data's age. With `None`, it shows a
    /// timestamp instead. Use `None` for text that is stored, because an age would go stale.
    pub fn describe(&self, now: Option<Timestamp>) -> String {
        let when = match (self.at, now) {
            (Some(at), Some(now)) => format!(", {} old", format_age(now.saturating_sub(at) / SECOND)),
            (Some(at), None) => {
                let time = jiff::Timestamp::from_nanosecond(at.into()).unwrap_or_default();
                format!(", from {}", time.strftime("%Y-%m-%d %H:%M UTC"))
            }
            (None, _) => String::new(),
        };
        format!("{} ({}{when})", self.name, self.description)
    }
}

/// Lists the data that a user can choose for the volume with `skep volume choose`: first the data on nodes,
/// then the standby copy, the backup, a node without the volume's data, and `empty`.
fn list(group: &VolumeGroup, record: &VolumeRecord) -> Vec<Candidate> {
    let state = group.state;
    let mut all = Vec::new();
    let mut add = |name: String, description: &str, at| {
        let description = description.to_string();
        all.push(Candidate {
            name,
            description,
            at,
        });
    };
    let on_node = |node_id: &NodeId| format!("node:{}", node_reference(state, node_id));
    let local_description = match record.state() {
        _ if !state.may_run(&record.node_id) => None,
        VolumeState::Missing | VolumeState::Absent | VolumeState::Unreadable => None,
        VolumeState::Unmarked => Some("data of unknown origin"),
        VolumeState::Mismatch if has_newer_data(record) => Some("newer data"),
        VolumeState::Mismatch => Some("older data"),
        VolumeState::Unknown | VolumeState::InPlace | VolumeState::External => Some("the recorded data"),
    };
    if let Some(description) = local_description {
        add(
            on_node(&record.node_id),
            &with_losses(description, group, &record.node_id),
            None,
        );
    }
    for replica in record
        .replicas
        .iter()
        .filter(|replica| replica.node_id != record.node_id)
    {
        let description = match lookup::rejoined_replica(state, record) {
            Some(rejoined) if rejoined == replica => "the data of the old node",
            _ if lookup::is_newer(record, replica) => "newer data",
            _ => "older data",
        };
        add(
            on_node(&replica.node_id),
            &with_losses(description, group, &replica.node_id),
            None,
        );
    }
    if let Some(replication) = lookup::newest_standby(state, record) {
        let description = format!("on {}", state.name_of_node(&replication.to));
        add("copy".to_string(), &description, replication.newest_at());
    }
    match &record.backup {
        _ if record.has_unrecorded_backups => add("backup".to_string(), "the newest in the repository", None),
        Some(backup) => add("backup".to_string(), backup.short_id(), Some(backup.at)),
        None => {}
    }
    let description = match group.volumes.len() {
        0 | 1 => "no data".to_string(),
        _ => format!("no data in {}", names(&group.volumes)),
    };
    add("empty".to_string(), &description, None);
    if let Some(candidate) = node_without_data(group, record) {
        insert_before_empty(&mut all, candidate);
    }
    all
}

fn with_losses(description: &str, group: &VolumeGroup, node_id: &NodeId) -> String {
    match &missing_on(group, node_id)[..] {
        [] => description.to_string(),
        missing => format!("{description}, but {} may start empty", names(missing)),
    }
}

/// Returns the group's volumes whose data the node is not known to have.
pub fn missing_on<'a>(group: &VolumeGroup<'a>, node_id: &NodeId) -> Vec<&'a VolumeRecord> {
    let is_missing = |record: &&VolumeRecord| match record.node_id == *node_id {
        true => matches!(record.state(), VolumeState::Missing | VolumeState::Absent),
        false => record.has_data() && record.replicas.iter().all(|one| one.node_id != *node_id),
    };
    group.volumes.iter().copied().filter(is_missing).collect()
}

/// Returns the choice of a node that lacks the volume's data. Unlike `empty`, it keeps the other volumes there.
fn node_without_data(group: &VolumeGroup, record: &VolumeRecord) -> Option<Candidate> {
    let state = group.state;
    let is_intact = |other: &VolumeRecord| {
        other.id != record.id
            && other.has_data()
            && state.may_run(&other.node_id)
            && (!other.state().is_unavailable() || other.state() == VolumeState::Unmarked)
    };
    let is_absent = record.state() == VolumeState::Absent && state.may_run(&record.node_id);
    let intact = group.volumes.iter().copied().find(|other| is_intact(other));
    let node_id = &intact.or(is_absent.then_some(record))?.node_id;
    let (kept, lacking): (Vec<_>, Vec<_>) = group.volumes.iter().copied().partition(|other| {
        let is_missing = matches!(other.state(), VolumeState::Missing | VolumeState::Absent);
        other.id != record.id && other.node_id == *node_id && !is_missing
    });
    // The directory of an absent volume may have files. The managers cannot tell how old they are.
    let (absent, empty): (Vec<_>, Vec<_>) = lacking
        .into_iter()
        .partition(|other| other.node_id == *node_id && other.state() == VolumeState::Absent);
    let parts = [
        (&kept, format!("keeps {}", names(&kept))),
        (&empty, format!("starts with {} empty", names(&empty))),
        (
            &absent,
            format!(
                "starts with what is in {} now, which may be older files or none",
                names(&absent)
            ),
        ),
    ];
    let parts = parts.into_iter().filter(|(records, _)| !records.is_empty());
    let description = Vec::from_iter(parts.map(|(_, text)| text)).join(", and ");
    Some(Candidate {
        name: format!("node:{}", node_reference(state, node_id)),
        description,
        at: None,
    })
}

fn names(records: &[&VolumeRecord]) -> String {
    Vec::from_iter(records.iter().map(|record| record.name.as_str())).join(" and ")
}

/// Adds the candidate, unless the list has one of that name.
fn insert_before_empty(all: &mut Vec<Candidate>, candidate: Candidate) {
    if all.iter().all(|other| other.name != candidate.name) {
        all.insert(all.len() - 1, candidate);
    }
}

/// Lists all candidates, including the unrecorded volumes of the same name. A waiting task does not
/// list these, because every node on which a reader has run has one.
pub fn list_with_unrecorded(state: &ClusterState, record: &VolumeRecord) -> Vec<Candidate> {
    let mut all = list(&VolumeGroup::for_volume(state, record), record);
    for node_id in unrecorded::nodes(state, &record.name) {
        let name = format!("node:{}", node_reference(state, node_id));
        if state.may_run(node_id) {
            let candidate = Candidate {
                name,
                description: "a volume without a record, which may be empty".to_string(),
                at: None,
            };
            insert_before_empty(&mut all, candidate);
        }
    }
    all
}

/// Whether the volume's own node has reported a newer generation than the record's.
fn has_newer_data(record: &VolumeRecord) -> bool {
    let mut replicas = record.replicas.iter();
    replicas.any(|replica| replica.node_id == record.node_id && replica.marker.generation > record.generation)
}

/// Returns how commands refer to the volume: by its name if that is unique, and otherwise by its id.
pub fn reference<'a>(state: &ClusterState, record: &'a VolumeRecord) -> &'a str {
    match local_volumes::named(state, &record.name).nth(1) {
        Some(_) => &record.id,
        None => &record.name,
    }
}

/// The node's host name if that is unique, else its id.
pub fn node_reference<'a>(state: &'a ClusterState, node_id: &'a NodeId) -> &'a str {
    let name = state.name_of_node(node_id);
    let mut others = state.nodes.keys().filter(|id| *id != node_id);
    // A node chooses its own name, and users paste the result into a shell.
    let is_plain = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    if !is_plain || others.any(|id| state.name_of_node(id) == name || id.as_str() == name) {
        node_id
    } else {
        name
    }
}

/// Describes the problem that keeps the tasks from starting.
pub fn problem(state: &ClusterState, record: &VolumeRecord, reason: Reason) -> String {
    let name = &record.name;
    let host = &record.hostname;
    let unavailable = || match record.state() {
        _ if lookup::is_lost(state, record) => {
            format!("volume {name} was on {host}, which is not in the swarm")
        }
        VolumeState::Unmarked => format!("volume {name} on {host} has data of unknown origin"),
        VolumeState::Mismatch if has_newer_data(record) => {
            format!("volume {name} on {host} has newer data than the managers know")
        }
        VolumeState::Mismatch => format!("volume {name} on {host} has older data"),
        VolumeState::Unreadable => format!("volume {name} on {host} cannot be read"),
        VolumeState::Absent => {
            format!("volume {name} is missing on {host}, perhaps because its disk is not mounted")
        }
        _ => format!("volume {name} is missing on {host}"),
    };
    match reason {
        Reason::Unscanned(node_id) => format!(
            "{} may have newer data of volume {name}, and has not reported since the swarm's state was restored",
            state.name_of_node(node_id)
        ),
        Reason::NewerOn(node_id) => format!(
            "{} has newer data of volume {name} than the restored swarm knows",
            state.name_of_node(node_id)
        ),
        Reason::Split(other) => {
            format!(
                "volume {name} is on {host}, but {} is on {}",
                other.name, other.hostname
            )
        }
        Reason::Unavailable => unavailable(),
        Reason::NoFreeNode => {
            format!("volume {name} cannot be restored, because each node has another volume of that name")
        }
        Reason::NameInUse(other, _) => format!(
            "volume {name} cannot be restored beside {}, because {} has another volume of that name",
            other.name, other.hostname
        ),
        Reason::Inconsistent(other) => {
            format!(
                "{}, and its backup is from another time than {}",
                unavailable(),
                other.name
            )
        }
    }
}

/// Says how to unblock the tasks.
pub fn advice(group: &VolumeGroup, record: &VolumeRecord, reason: Reason, now: Option<Timestamp>) -> Advice {
    let state = group.state;
    match reason {
        Reason::Split(other) if !state.may_run(&other.node_id) => choice_advice("", group, other, now),
        Reason::Split(other) if state.may_run(&record.node_id) && !record.state().is_unavailable() => {
            let [from, to] = [record, other].map(|record| node_reference(state, &record.node_id));
            let command = format!("skep volume move {} --from {from} --to {to}", quote(&record.name));
            Advice::run("skep volume ls").or_last_resort(
                "if both nodes have the right data, move one volume",
                format!("its place on {from}"),
                command,
            )
        }
        Reason::NoFreeNode => free_node_advice(state, record).or_last_resort(
            "if you cannot do that, share the other volume",
            "the backup",
            format!("skep volume choose {} empty", quote(reference(state, record))),
        ),
        Reason::NameInUse(other, free) => {
            let [from, to] = [&other.node_id, free].map(|id| node_reference(state, id));
            Advice::run("skep volume ls").or_last_resort(
                format!("if its services may run on {to}, move {} there", other.name),
                format!("its place on {from}"),
                format!("skep volume move {} --from {from} --to {to}", quote(&other.name)),
            )
        }
        _ if may_return(state, record, reason) => {
            let host = &record.hostname;
            let lead = format!(
                "mount the disk, and restart Docker on {host}; or, if the data is lost or you have copied it back, "
            );
            choice_advice(&lead, group, record, now)
        }
        _ => choice_advice("", group, record, now),
    }
}

/// Says how to get a node for the volume's backup. A global service that writes to the volume's name takes that
/// name on every node, also on a new one.
fn free_node_advice(state: &ClusterState, record: &VolumeRecord) -> Advice {
    let name = &record.name;
    let others =
        local_volumes::named(state, name).filter(|other| other.id != record.id && other.users.is_empty());
    let tasks = others.flat_map(|other| lookup::live_tasks(state, other));
    let writers = tasks.filter(|task| task.preassigned && local_volumes::writes(state, task, name));
    let services = Vec::from_iter(BTreeSet::from_iter(
        writers.map(|task| task.service.name.as_str()),
    ));
    if services.is_empty() {
        return Advice::new("add a node", "docker swarm join-token worker");
    }
    let explanation = format!(
        "the global service {} can write to {name} on those nodes: mount the volume there with :ro, or remove \
         that service until the restore has ended; see its mounts",
        services.join(" and ")
    );
    Advice::new(
        explanation,
        format!("docker service inspect --pretty {}", services.join(" ")),
    )
}

/// Whether the tasks wait for data that may return to its node.
fn may_return(state: &ClusterState, record: &VolumeRecord, reason: Reason) -> bool {
    reason == Reason::Unavailable && record.state() == VolumeState::Absent && !lookup::is_lost(state, record)
}

/// Returns the command that makes the node's data the volume's data.
pub fn choose_node_command(state: &ClusterState, record: &VolumeRecord, node_id: &NodeId) -> String {
    format!(
        "skep volume choose {} node:{}",
        quote(reference(state, record)),
        node_reference(state, node_id)
    )
}

/// Returns the command that lists the volume's candidates, and changes nothing.
pub fn list_command(state: &ClusterState, record: &VolumeRecord) -> String {
    format!("skep volume choose {}", quote(reference(state, record)))
}

/// Names all candidates after the text `lead`. The command only lists them, because each choice gives up the
/// other data.
pub fn choice_advice(
    lead: &str,
    group: &VolumeGroup,
    record: &VolumeRecord,
    now: Option<Timestamp>,
) -> Advice {
    let state = group.state;
    let candidates: Vec<String> = list(group, record)
        .iter()
        .map(|candidate| candidate.describe(now))
        .collect();
    let explanation = format!("{lead}use one of: {}. See how to choose", candidates.join("; "));
    Advice::new(explanation, list_command(state, record))
}

/// Returns the error message of a waiting task.
pub fn error(group: &VolumeGroup, record: &VolumeRecord, reason: Reason) -> String {
    let problem = problem(group.state, record, reason);
    format!("{problem}. Choices: {}", advice(group, record, reason, None))
}
