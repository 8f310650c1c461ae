//! Finds the volumes of other swarms in a repository, so that a new swarm can take them over
//! (`skep volume backup on --recover`).

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{bail, ensure};
use skep_model::shell::quote;
use skep_model::{BackupRef, SECOND, Timestamp, VolumeRecord};
use skep_orchestrator::duration_format::format_age;
use skep_orchestrator::state::ClusterState;
use skep_orchestrator::volume_data::records::lookup;
use skep_storage::backups::Backup;

/// The value of `--recover` that takes over nothing.
pub const NONE: &str = "none";

/// Returns the volumes in the repository that this swarm does not know, grouped by the id of the swarm that
/// saved them. Within a group, the most recently saved volume comes first. Each `VolumeRecord` refers to its
/// volume's newest backup.
///
/// `backups` must be sorted oldest first. Backups with a future timestamp are ignored, because they would
/// always be the newest.
fn unknown_volumes<'a>(
    state: &ClusterState,
    backups: &'a [Backup],
    now: Timestamp,
) -> BTreeMap<&'a str, Vec<VolumeRecord>> {
    let mut swarms: BTreeMap<&str, Vec<VolumeRecord>> = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for backup in backups.iter().rev().filter(|backup| backup.at <= now) {
        for volume in &backup.identities {
            if state.volumes.contains_key(volume.id.as_str()) || !seen.insert((&backup.swarm, &volume.id)) {
                continue;
            }
            swarms.entry(&backup.swarm).or_default().push(VolumeRecord {
                id: volume.id.as_str().into(),
                name: volume.name.clone(),
                generation: volume.generation,
                version: volume.version,
                hostname: backup.node.clone(),
                users: volume.users.clone(),
                backup: Some(BackupRef {
                    id: backup.id.clone(),
                    at: backup.at,
                    generation: volume.generation,
                }),
                ..VolumeRecord::default()
            });
        }
    }
    swarms
}

/// Returns the volumes to take over. `choice` is the value of `--recover`.
///
/// # Errors
/// Fails if the repository has volumes of other swarms and `choice` is absent, or if `choice` names no swarm.
/// The error message lists the swarms.
pub fn volumes(
    state: &ClusterState,
    backups: &[Backup],
    choice: Option<&str>,
    now: Timestamp,
) -> anyhow::Result<Vec<VolumeRecord>> {
    let mut swarms = unknown_volumes(state, backups, now);
    let cluster_id = state.cluster.as_ref().map_or("", |cluster| &cluster.id);
    let lines: String = swarms
        .iter()
        .map(|(id, volumes)| describe(id, volumes, backups, now))
        .collect();
    match choice {
        Some(NONE) => Ok(Vec::new()),
        Some(id) => match swarms.remove(id) {
            Some(volumes) => Ok(volumes),
            None => bail!("the repository has no volume of a swarm {id} that is new to this swarm{lines}"),
        },
        None => {
            ensure!(
                swarms.keys().all(|id| *id == cluster_id),
                "the repository has backups of other swarms:{lines}\nAdd --recover ID to take over the volumes of one, or --recover {NONE}"
            );
            Ok(Vec::new())
        }
    }
}

fn describe(id: &str, volumes: &[VolumeRecord], backups: &[Backup], now: Timestamp) -> String {
    let swarm_backups = || {
        backups
            .iter()
            .filter(|backup| backup.swarm == id && backup.at <= now)
    };
    let [first, last] = [swarm_backups().next(), swarm_backups().next_back()]
        .map(|backup| format_age((now - backup.map_or(now, |backup| backup.at)) / SECOND));
    let hosts = BTreeSet::from_iter(volumes.iter().map(|volume| volume.hostname.as_str()));
    format!(
        "\n  {id}: {} volumes on {}; backups from {first} ago to {last} ago",
        volumes.len(),
        Vec::from_iter(hosts).join(", ")
    )
}

/// Describes the result of the import for users, with one line for each volume. `state` is the state after
/// the import.
pub fn summary(state: &ClusterState, volumes: &[VolumeRecord], now: Timestamp) -> Vec<String> {
    let line = |volume: &VolumeRecord| {
        let name = &volume.name;
        let backup = volume.backup.as_ref()?;
        let id = backup.short_id();
        let age = format_age((now - backup.at) / SECOND);
        if state.volumes.contains_key(&volume.id) {
            return Some(format!("{name} of {}: backup {id}, {age} old", volume.hostname));
        }
        // This volume is not in the swarm's state. Look for a volume that has superseded it, as happens when
        // a volume is removed and recreated.
        let successor = lookup::successor(state, volume)?;
        let is_imported = volumes.iter().any(|other| other.id == successor.id);
        (!is_imported).then(|| {
            format!(
                "{name} is already in use. To replace its data: skep volume restore {} --node {} --backup {id}",
 quote(name), quote(&successor.hostname)
            )
        })
    };
    volumes.iter().filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use skep_storage::backups::Identity;

    use super::*;

    const NOW: Timestamp = 1000 * SECOND;

    fn backup(swarm: &str, second: i64) -> Backup {
        Backup {
            id: format!("{swarm}-{second}"),
            at: second * SECOND,
            node: "node1".to_string(),
            swarm: swarm.to_string(),
            identities: vec![Identity {
                id: "id".to_string(),
                name: "db".to_string(),
                ..Identity::default()
            }],
            ..Backup::default()
        }
    }

    #[test]
    fn user_chooses_swarm_and_future_backups_are_ignored() {
        let backups = [
            backup("prod", 100),
            backup("prod", 900),
            backup("drill", 950),
            backup("prod", 9000),
        ];
        let chosen = |choice| {
            let volumes = volumes(&ClusterState::default(), &backups, choice, NOW)
                .map_err(|error| error.to_string())?;
            Ok::<_, String>(Vec::from_iter(
                volumes.into_iter().map(|volume| volume.backup.unwrap().id),
            ))
        };
        assert_eq!(chosen(Some("prod")).unwrap(), ["prod-900"]);
        assert_eq!(chosen(Some(NONE)).unwrap(), [""; 0]);
        for choice in [None, Some("typo")] {
            let error = chosen(choice).unwrap_err();
            assert!(
                error.contains("prod: 1 volumes on node1; backups from 15 min ago to 100 s ago"),
                "{error}"
            );
            assert!(error.contains("drill: "), "{error}");
        }
    }
}
