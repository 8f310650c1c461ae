//! The conditions of the backups of volumes and of the swarm, and of their repository. The evidence is the last backup.

use skep_model::api::advice::Advice;
use skep_model::api::condition::{Condition, Reporting};
use skep_model::api::finding::{Finding, FindingId};
use skep_model::shell::{inline, quote};
use skep_model::{BackupRepository, Node, SECOND, ServiceSpec, Timestamp, VolumeRecord};

use super::evidence::Evidence;
use crate::duration_format::format_age;
use crate::state::{ClusterState, node_name};
use crate::swarm_backup::{self, Status};
use crate::swarm_summary::members;
use crate::volume::backups::policy::{ConsistencyGroup, Policy};
use crate::volume::backups::schedule;
use crate::volume_data::backup_labels::{BACKUP, OFF};
use crate::volume_data::local_volumes::record;
use crate::volume_data::records::candidates::node_reference;

const LIST_JOBS: &str = "skep volume job ls";

pub fn conditions(state: &ClusterState, evidence: &Evidence) -> Vec<Condition> {
    let now = evidence.time();
    let Some(repository) = &state.backup_repository else {
        let specs = state.services.values().map(|service| &service.spec);
        return specs.filter_map(without_repository).collect();
    };
    let mut all = Vec::new();
    for node in members(state) {
        for group in Policy::for_node(state, &node.id).groups {
            all.extend(of_group(state, node, &group, now));
        }
    }
    let problems = [password_is_unconfirmed(repository), prune_failed(repository)];
    all.push(Condition::working("swarm").with_findings(problems.into_iter().flatten()));
    all.push(of_swarm_state(state, repository, now));
    all
}

/// An unconfirmed key sends no alert, because nothing has broken.
fn of_swarm_state(state: &ClusterState, repository: &BackupRepository, now: Timestamp) -> Condition {
    const OBJECT: &str = "swarm-state";
    let Some(status) = Status::read(state) else {
        let text = "the swarm's services and secrets are not in the backup repository, because its backup key is not confirmed";
        let advice = Advice::from(
            "print the key with 'skep backup --show-key', store it outside the swarm, and enter it with 'skep backup --confirm-key'",
        );
        let finding = Finding::warning(FindingId::SwarmBackupKey, text, advice);
        return Condition::failing(OBJECT, finding).reported(Reporting::WithoutAlert);
    };
    let start = status.confirmed_at.max(repository.since);
    let saved_at = Some(status.saved_at).filter(|at| *at >= start);
    let due_at = saved_at.map_or(start, |at| at.saturating_add(swarm_backup::INTERVAL));
    let what = match (status.error.as_str(), saved_at) {
        ("", _) if due_at.saturating_add(schedule::GRACE_PERIOD) < now => "is late".to_string(),
        ("", Some(_)) => return Condition::working(OBJECT),
        ("", None) => return Condition::starting(OBJECT),
        (error, _) => format!("failed: {error}"),
    };
    let newest = saved_at.map_or("There is no backup yet".to_string(), |at| {
        format!(
            "The newest backup is {} old",
            format_age(now / SECOND - at / SECOND)
        )
    });
    let advice = Advice::new(
        "fix the cause; the leader retries every minute. See where the backups go",
        "skep volume backup status",
    );
    let text = format!("the backup of the swarm {what}. {newest}");
    Condition::failing(OBJECT, Finding::warning(FindingId::SwarmBackup, text, advice))
}

/// Reports a service whose label asks for backups.
fn without_repository(spec: &ServiceSpec) -> Option<Condition> {
    let value = spec.labels.get(BACKUP).filter(|value| *value != OFF)?;
    let name = &spec.name;
    let text = format!("service {name} has the label {BACKUP}={value}, but there is no backup repository");
    let advice = Advice::new(
        "set a repository, or remove the label",
        "skep volume backup on --help",
    );
    Some(Condition::failing(
        name,
        Finding::warning(FindingId::VolumeBackup, text, advice),
    ))
}

/// A backup fails if the last attempt failed, or if the next backup is long overdue.
fn of_group(
    state: &ClusterState,
    node: &Node,
    group: &ConsistencyGroup,
    now: Timestamp,
) -> Option<Condition> {
    let first = group.volumes.first()?;
    let name = node_name(node);
    let object = format!("{name}/{first}");
    let volumes = Vec::from_iter(group.volumes.iter().cloned()).join(", ");
    let records: Vec<_> = group
        .volumes
        .iter()
        .map(|volume| record(state, &node.id, volume))
        .collect();
    let newest = records
        .iter()
        .map(|record| record.and_then(VolumeRecord::last_backup_at))
        .min()?;
    let is_late = schedule::due_at(state, &node.id, group, now)
        .is_some_and(|at| (at + schedule::GRACE_PERIOD) / SECOND < now / SECOND);
    let failed = records
        .iter()
        .flatten()
        .find(|record| !record.backup_error.is_empty());
    let what = match (failed, newest) {
        (Some(record), _) => format!(
            "the last backup of {volumes} on {name} failed: {}",
            record.backup_error_summary()
        ),
        (None, _) if is_late => format!("the backup of {volumes} on {name} is late"),
        (None, Some(_)) => return Some(Condition::working(&object)),
        (None, None) => return Some(Condition::starting(&object)),
    };
    let text = match newest {
        None => format!("{what}. There is no backup yet"),
        Some(at) => format!(
            "{what}. The newest backup is {} old",
            format_age(now / SECOND - at / SECOND)
        ),
    };
    let repeat = format!(
        "skep volume backup create {} --node {}",
        quote(first),
        node_reference(state, &node.id)
    );
    let explanation = format!(
        "fix the cause ('skep volume backup on' changes the place or the key), and repeat it with {}. See the \
         last attempts",
        inline(&repeat)
    );
    let advice = Advice::new(explanation, LIST_JOBS);
    Some(Condition::failing(
        &object,
        Finding::warning(FindingId::VolumeBackup, text, advice),
    ))
}

fn password_is_unconfirmed(repository: &BackupRepository) -> Option<Finding> {
    let text = "it is not confirmed that the backup password is stored outside the swarm. Without it, the backups are lost with the swarm";
    let advice = Advice::new(
        "confirm it; if you no longer have it, use skep volume backup password create",
        "skep volume backup password confirm",
    );
    (!repository.unconfirmed_password.is_empty())
        .then(|| Finding::warning(FindingId::VolumePassword, text, advice))
}

fn prune_failed(repository: &BackupRepository) -> Option<Finding> {
    let error = &repository.prune_error;
    let text = format!("old backups of volumes could not be removed: {error}");
    let explanation = "fix the cause, and repeat it with 'skep volume backup prune'. See the last attempts";
    let advice = Advice::new(explanation, LIST_JOBS);
    (!error.is_empty()).then(|| Finding::warning(FindingId::VolumePrune, text, advice))
}
