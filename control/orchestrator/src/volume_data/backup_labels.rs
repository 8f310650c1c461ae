//! Reads the labels that control volume backups. Also recognizes the images of clustered software that
//! replicates its own data.

use skep_model::*;

use crate::labels;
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

/// The image names (last path component) of clustered software that replicates its own data.
const CLUSTER_IMAGES: [&str; 13] = [
    "cassandra",
    "cockroach",
    "consul",
    "cp-kafka",
    "cp-server",
    "cp-zookeeper",
    "etcd",
    "kafka",
    "kafka-native",
    "percona-xtradb-cluster",
    "redpanda",
    "scylla",
    "zookeeper",
];
/// Substrings that identify clustered software anywhere in the last path component of an image name.
const CLUSTER_IMAGE_KEYWORDS: [&str; 4] = ["galera", "patroni", "repmgr", "spilo"];
/// Options and variables that make MongoDB or MariaDB a member of a cluster that replicates its own data.
const CLUSTER_OPTIONS: [&str; 4] = [
    "--replSet",
    "MONGODB_REPLICA_SET_MODE=",
    "--wsrep-cluster-address",
    "--wsrep_cluster_address",
];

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
pub fn exclusion(service: &Service, task: &Task) -> Option<String> {
    let spec = &service.spec;
    let name = &spec.name;
    if get(spec, BACKUP) == OFF {
        Some(format!("service {name} has the label {BACKUP}={OFF}"))
    } else if is_excluded_cluster(spec) {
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

/// Whether the service is excluded from backups because it replicates its own data ([`is_cluster`]). The
/// label [`BACKUP`] can enable backups anyway.
pub fn is_excluded_cluster(spec: &ServiceSpec) -> bool {
    is_cluster(spec) && ["", OFF].contains(&get(spec, BACKUP))
}

/// Whether the service is a member of a cluster that replicates its own data. Restoring stale data under a
/// member's identity can break such a cluster.
pub fn is_cluster(spec: &ServiceSpec) -> bool {
    let container = &spec.task.container;
    let path = container.image.split('@').next().unwrap_or_default();
    let name = path.rsplit('/').next().unwrap_or_default();
    let name = name.split(':').next().unwrap_or_default();
    let mut arguments = container
        .command
        .iter()
        .chain(&container.args)
        .chain(&container.env);
    CLUSTER_IMAGES.contains(&name)
        || CLUSTER_IMAGE_KEYWORDS.iter().any(|text| name.contains(text))
        || arguments.any(|text| CLUSTER_OPTIONS.iter().any(|option| text.contains(option)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_clusters_by_image_or_option() {
        let is_cluster = |image: &str, argument: &str, label: &str| {
            let mut spec = ServiceSpec::default();
            spec.task.container.image = image.to_string();
            spec.task.container.args = vec![argument.to_string()];
            spec.labels.insert(BACKUP.to_string(), label.to_string());
            is_excluded_cluster(&spec)
        };
        for image in [
            "quay.io/coreos/etcd:v3@sha256:00",
            "host:5000/kafka",
            "bitnami/mariadb-galera:11",
        ] {
            assert!(is_cluster(image, "", "") && !is_cluster(image, "", ON), "{image}");
        }
        for image in [
            "postgres:18",
            "provectuslabs/kafka-ui",
            "etcd/tools:etcd",
            "mongo",
        ] {
            assert!(!is_cluster(image, "", ""), "{image}");
        }
        assert!(is_cluster("mongo", "--replSet=rs0", ""));
    }
}
