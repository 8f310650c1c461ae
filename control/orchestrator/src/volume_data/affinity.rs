//! Reads from a service's spec whether its tasks are pinned to the data of their local volumes.
//! `docs/concepts/volumes.md` states the rule. `records/pins.rs` adds what depends on the swarm's state: a
//! slot stays pinned when its service grows, and other services run with a pinned volume of the same name.

use skep_model::*;

use super::backup_labels::{self, BACKUP, OFF};
use super::{bind_mounts, local_volumes};
use crate::labels;
use crate::placement_labels::{self, AFFINITY_LABEL, GROUP_LABEL};
use crate::state::{is_job, mode_of, replicas_of};
use crate::volume_data::replication_labels as replication;

/// Says why a service's tasks wait for the node with their data, where Swarm would move them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pin {
    pub reason: PinReason,
    /// The mounts' sources as the spec has them, so templates are not expanded. Includes the directories in
    /// the label `skep.volume.bind-mounts`. Never empty.
    pub volumes: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PinReason {
    /// The service has at most one replica, and writes to the volumes.
    OneReplica,
    /// The volumes are named after `{{.Task.Slot}}`.
    SlotVolume,
    /// The label of this name pins all replicas.
    Label(&'static str),
}

/// Returns why and by which volumes the spec pins the service. Returns `None` for a global service, whose
/// tasks never move, and for a service with `skep.volume.affinity=false`.
pub fn pin(spec: &ServiceSpec) -> Option<Pin> {
    if is_disabled(spec) || mode_of(spec).starts_with("global") {
        return None;
    }
    let label = pinning_label(spec);
    let mounts = spec.task.container.mounts.iter();
    let named = mounts
        .filter(|mount| mount.is_local_volume())
        .filter(|mount| match label {
            Some(_) => !local_volumes::is_named_after_task(mount),
            None => {
                !mount.read_only
                    && !local_volumes::has_variable_name(mount)
                    && is_exclusive(spec, &mount.source)
            }
        });
    let dirs =
        bind_mounts::from_labels(&spec.labels).filter(|dir| label.is_some() || is_exclusive(spec, dir));
    let sources = named.map(|mount| mount.source.as_str()).chain(dirs);
    let volumes: Vec<String> = sources.map(str::to_string).collect();
    let reason = match label {
        Some(label) => PinReason::Label(label),
        None if replicas_of(spec) <= 1 => PinReason::OneReplica,
        None => PinReason::SlotVolume,
    };
    (!volumes.is_empty()).then_some(Pin { reason, volumes })
}

/// Whether `skep.volume.affinity=false` asks for Swarm's scheduling. It overrides all other labels.
pub fn is_disabled(spec: &ServiceSpec) -> bool {
    labels::flag(&spec.labels, AFFINITY_LABEL) == Some(false)
}

/// Returns the name of the label that pins all replicas, if the service has one.
pub fn pinning_label(spec: &ServiceSpec) -> Option<&'static str> {
    match labels::flag(&spec.labels, AFFINITY_LABEL) {
        Some(is_pinned) => is_pinned.then_some(AFFINITY_LABEL),
        None if placement_labels::group(spec).is_some() => Some(GROUP_LABEL),
        None if !["", OFF].contains(&backup_labels::get(spec, BACKUP)) => Some(BACKUP),
        None if replication::is_enabled(spec) => Some(replication::REPLICATION),
        None => replication::failover_timeout(spec).map(|_| replication::FAILOVER),
    }
}

/// Whether only one replica of the service mounts the volume `source`, which may be a template. Always false
/// for a job.
pub fn is_exclusive(spec: &ServiceSpec, source: &str) -> bool {
    !is_job(spec) && (replicas_of(spec) <= 1 || is_per_slot(source))
}

/// Whether the template `source` gives each slot a volume of its own.
pub fn is_per_slot(source: &str) -> bool {
    source.contains(".Task.Slot")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A source that ends in `:ro` is mounted read-only.
    fn pin_of(replicas: u64, sources: &[&str], labels: &[(&str, &str)]) -> Option<(PinReason, String)> {
        let replicas = Some(replicas);
        let mut spec = ServiceSpec {
            mode: Some(ServiceMode::Replicated(ReplicatedMode { replicas })),
            ..ServiceSpec::default()
        };
        for (key, value) in labels {
            spec.labels.insert(key.to_string(), value.to_string());
        }
        for source in sources {
            spec.task.container.mounts.push(Mount {
                kind: MountKind::Volume.into(),
                source: source.trim_end_matches(":ro").to_string(),
                read_only: source.ends_with(":ro"),
                ..Mount::default()
            });
        }
        pin(&spec).map(|pin| (pin.reason, pin.volumes.join(" ")))
    }

    #[test]
    fn one_replica_and_slot_volumes_are_pinned() {
        let sources = ["a", "b:ro", "c{{.Task.Slot}}", "d{{.Task.ID}}", "e{{.Node.ID}}"];
        let one = (PinReason::OneReplica, "a c{{.Task.Slot}}".to_string());
        assert_eq!(pin_of(1, &sources, &[]), Some(one));
        let slots = (PinReason::SlotVolume, "c{{.Task.Slot}}".to_string());
        assert_eq!(pin_of(3, &sources, &[]), Some(slots));
        assert_eq!(pin_of(3, &["a"], &[]), None);
    }

    #[test]
    fn labels_pin_all_replicas_unless_affinity_is_false() {
        for label in [
            (AFFINITY_LABEL, "true"),
            (BACKUP, "true"),
            (replication::REPLICATION, "1m"),
            (replication::FAILOVER, "1m"),
        ] {
            let pinned = (PinReason::Label(label.0), "a".to_string());
            assert_eq!(pin_of(3, &["a"], &[label]), Some(pinned));
            assert_eq!(pin_of(1, &["a"], &[label, (AFFINITY_LABEL, "false")]), None);
        }
        assert_eq!(pin_of(3, &["a"], &[(BACKUP, OFF)]), None);
    }
}
