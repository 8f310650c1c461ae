//! Reads the labels that control volume backups.

use skep_model::*;

use crate::labels;
use crate::state::ClusterState;
use crate::volume_data::clusters::replicates_itself;
use crate::volume_data::local_volumes;

/// The label that controls backups. Its value is `true`, `false`, or a schedule as in `skep.cron.schedule`.
pub const BACKUP: &str = "skep.volume.backup";
/// This label holds a shell command that runs in the task's container before each backup.
pub const PRE_BACKUP_COMMAND: &str = "skep.volume.backup-pre-hook";
/// This label sets the maximum time for which a backup may freeze the task.
pub const MAX_PAUSE: &str = "skep.volume.backup-pause";
/// The label values that enable and disable backups or replication.
pub const ON: &str = "true";
pub const OFF: &str = "false";

/// Returns the value of the service's label, or an empty string if the label is not set.
pub fn get<'a>(spec: &'a ServiceSpec, name: &str) -> &'a str {
    spec.labels.get(name).map_or("", String::as_str)
}

/// Returns the service's own backup schedule, if it has one.
pub fn schedule(spec: &ServiceSpec) -> Option<&str> {
    Some(get(spec, BACKUP)).filter(|text| !["", ON, OFF].contains(text))
}

/// Returns the maximum freeze time, or 0 if the service has no such label.
pub fn max_pause(spec: &ServiceSpec) -> Nanos {
    labels::duration(&spec.labels, MAX_PAUSE).unwrap_or(0)
}

/// Returns the reason why this task's volumes are excluded from backups and restores, if they are. A volume
/// may still be backed up because another task uses it too.
pub fn exclusion(state: &ClusterState, service: &Service, task: &Task) -> Option<String> {
    let spec = &service.spec;
    let name = &spec.name;
    if get(spec, BACKUP) == OFF {
        Some(format!("service {name} has the label {BACKUP}={OFF}"))
    } else if is_excluded_cluster(state, service) {
        Some(format!(
            "service {name} is a cluster that replicates its own data, and an old copy could break it"
        ))
    } else if task.is_data_non_local {
        Some("its data is not on the node".to_string())
    } else {
        let varies = local_volumes::local_mounts(task).any(local_volumes::is_named_after_task);
        varies.then(|| format!("service {name} names a volume after its task"))
    }
}

/// Whether the service is excluded from backups because it [replicates its own data](replicates_itself). The
/// label [`BACKUP`] can enable backups anyway.
pub fn is_excluded_cluster(state: &ClusterState, service: &Service) -> bool {
    ["", OFF].contains(&get(&service.spec, BACKUP)) && replicates_itself(state, service)
}
