//! Reads the labels `skep.placement.strategy` (spread or binpack), `skep.rebalance` and
//! `skep.volume.affinity`. Decides which services these labels apply to, and which volumes keep their data on
//! a single node.

use skep_model::*;

use crate::labels;
use crate::volume_data::bind_mounts;

/// The label that selects the placement strategy. `binpack` fills one node after another, based on the tasks'
/// reservations. The default is `spread`, as in Swarm.
const STRATEGY_LABEL: &str = "skep.placement.strategy";
/// If this label is `true`, running tasks are moved when they are spread unevenly and another node has free
/// capacity.
const REBALANCE_LABEL: &str = "skep.rebalance";
/// `true` pins all replicas to their local volumes, and `false` pins none (`volume_data/affinity.rs`).
pub const AFFINITY_LABEL: &str = "skep.volume.affinity";
/// If this label is `true`, a duplicate of the service may write to its volumes
/// (`volume_data/records/duplicates.rs`), and `start-first` gets no warning.
pub const SHARED_LABEL: &str = "skep.volume.shared";
/// If this label is `true`, a constraint that pins the service to one node is ignored when the service's
/// volumes move.
pub const IGNORE_CONSTRAINTS_LABEL: &str = "skep.volume.ignore-constraints";
/// All tasks of the services with the same value of this label run on one node. The value lists the volumes
/// of these services, separated by commas.
pub const GROUP_LABEL: &str = "skep.volume.group";
/// The CPUs that all tasks of the service's group reserve together, in thousandths of a core.
pub const GROUP_CPU_LABEL: &str = "skep.volume.group.millicpus";
/// The memory that all tasks of the service's group reserve together, in MiB.
pub const GROUP_MEMORY_LABEL: &str = "skep.volume.group.memory-mib";
/// The generic resources that all tasks of the service's group reserve together, such as `gpu=2,ssd=1`.
pub const GROUP_GENERIC_LABEL: &str = "skep.volume.group.generic-resources";
/// The units of [`GROUP_CPU_LABEL`] and [`GROUP_MEMORY_LABEL`], in billionths of a core and in bytes.
pub const GROUP_RESERVATION_UNITS: [(&str, u32); 2] =
    [(GROUP_CPU_LABEL, 1_000_000), (GROUP_MEMORY_LABEL, 1 << 20)];

/// Returns what the service's group reserves: CPU in billionths of a core, and memory in bytes. The group's
/// first task selects the node, and at that time the other services may not exist yet.
pub fn group_reservations(spec: &ServiceSpec) -> [i64; 2] {
    GROUP_RESERVATION_UNITS.map(|(label, unit)| {
        let value = group(spec).and(spec.labels.get(label));
        let number: Option<u32> = value.and_then(|text| text.parse().ok());
        i64::from(number.unwrap_or(0)) * i64::from(unit)
    })
}

/// Returns the kinds and amounts in the label [`GROUP_GENERIC_LABEL`]. Skips entries that are not `KIND=NUMBER`.
pub fn group_generic_resources(spec: &ServiceSpec) -> Vec<(&str, u32)> {
    let value = group(spec).and(spec.labels.get(GROUP_GENERIC_LABEL));
    let entries = value.into_iter().flat_map(|value| value.split(','));
    let entries = entries.filter_map(|entry| entry.split_once('='));
    entries
        .filter_map(|(kind, amount)| Some((kind, amount.parse().ok()?)))
        .collect()
}

/// Returns the value of the label [`GROUP_LABEL`], unless it is empty or [`AFFINITY_LABEL`] is `false`.
pub fn group(spec: &ServiceSpec) -> Option<&str> {
    let value = spec.labels.get(GROUP_LABEL).map(String::as_str);
    value.filter(|value| !value.is_empty() && labels::flag(&spec.labels, AFFINITY_LABEL) != Some(false))
}

/// Whether the service's tasks fill up one node after another.
pub fn is_packed(spec: &ServiceSpec) -> bool {
    spec.labels
        .get(STRATEGY_LABEL)
        .is_some_and(|value| value == "binpack")
}

/// Whether running tasks may be moved to spread them evenly. False for `binpack` services, which are uneven
/// on purpose. Also false for services whose tasks would leave their data.
pub fn is_rebalanced(service: &Service) -> bool {
    let spec = &service.spec;
    labels::flag(&spec.labels, REBALANCE_LABEL) == Some(true) && !is_packed(spec) && !stays_with_data(service)
}

/// Whether the service has local data, and `skep.volume.affinity` is not `false`. Its tasks are then pinned
/// to their data, or leave it only when they have to.
pub fn stays_with_data(service: &Service) -> bool {
    let has_affinity = labels::flag(&service.spec.labels, AFFINITY_LABEL) != Some(false);
    has_affinity
        && (has_local_data(&service.spec.task)
            || bind_mounts::from_labels(&service.spec.labels).next().is_some())
}

/// Whether the task mounts a named volume of the local driver. That volume's data exists on only one node. A
/// volume with driver options does not count, because its data is elsewhere, such as on an NFS export or a
/// device. An anonymous volume does not count either, because it is new for each task.
pub fn has_local_data(task: &TaskSpec) -> bool {
    task.container.mounts.iter().any(Mount::is_local_volume)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_data_is_in_named_volumes_of_the_local_driver() {
        let has = |kind: MountKind, source: &str, driver: &str, options: &[(&str, &str)]| {
            let mut task = TaskSpec::default();
            task.container.mounts.push(Mount {
                kind: kind.into(),
                source: source.into(),
                target: "/data".into(),
                volume: VolumeOptions {
                    driver: Driver {
                        name: driver.into(),
                        options: options
                            .iter()
                            .map(|(k, v)| (k.to_string(), v.to_string()))
                            .collect(),
                    },
                    ..VolumeOptions::default()
                },
                ..Mount::default()
            });
            has_local_data(&task)
        };
        assert!(has(MountKind::Volume, "data", "", &[]));
        assert!(has(MountKind::Volume, "data", "local", &[]));
        assert!(!has(MountKind::Volume, "", "", &[]));
        assert!(!has(MountKind::Bind, "/srv", "", &[]));
        assert!(!has(MountKind::Volume, "data", "rexray", &[]));
        assert!(!has(MountKind::Volume, "data", "local", &[("type", "nfs")]));
    }
}
