//! Recognizes clusters that replicate their own data. Stale data under a member's identity can break such a
//! cluster, so its volumes get neither backups nor standby copies.

use skep_model::*;

use crate::constraint;
use crate::state::{ClusterState, mode_of, replicas_of};

/// Servers of the same software can be members of one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Software {
    Cassandra,
    Cockroach,
    Consul,
    Etcd,
    Galera,
    Kafka,
    Mongo,
    Postgres,
    Redpanda,
    ZooKeeper,
}

/// The last path components of image names.
const IMAGES: [(&str, Software); 13] = [
    ("cassandra", Software::Cassandra),
    ("cockroach", Software::Cockroach),
    ("consul", Software::Consul),
    ("cp-kafka", Software::Kafka),
    ("cp-server", Software::Kafka),
    ("cp-zookeeper", Software::ZooKeeper),
    ("etcd", Software::Etcd),
    ("kafka", Software::Kafka),
    ("kafka-native", Software::Kafka),
    ("percona-xtradb-cluster", Software::Galera),
    ("redpanda", Software::Redpanda),
    ("scylla", Software::Cassandra),
    ("zookeeper", Software::ZooKeeper),
];
/// Substrings of the last path component of an image name.
const IMAGE_KEYWORDS: [(&str, Software); 4] = [
    ("galera", Software::Galera),
    ("patroni", Software::Postgres),
    ("repmgr", Software::Postgres),
    ("spilo", Software::Postgres),
];
/// Options and variables that make MongoDB or MariaDB a member of a cluster.
const OPTIONS: [(&str, Software); 4] = [
    ("--replSet", Software::Mongo),
    ("MONGODB_REPLICA_SET_MODE=", Software::Mongo),
    ("--wsrep-cluster-address", Software::Galera),
    ("--wsrep_cluster_address", Software::Galera),
];

/// Whether the service runs clustered software, of which the swarm has several servers. At the first feature
/// level, a single server counts too.
pub fn replicates_itself(state: &ClusterState, service: &Service) -> bool {
    let Some(software) = software_of(&service.spec) else {
        return false;
    };
    if state.level() < feature_level::DATABASES || servers(state, service) > 1 {
        return true;
    }
    let same = state
        .services
        .values()
        .filter(|other| software_of(&other.spec) == Some(software));
    same.map(|other| servers(state, other).min(2)).sum::<u64>() > 1
}

/// Whether the service runs clustered software, with any number of servers.
pub fn is_cluster(spec: &ServiceSpec) -> bool {
    software_of(spec).is_some()
}

fn software_of(spec: &ServiceSpec) -> Option<Software> {
    let container = &spec.task.container;
    let name = image_name::base_name(&container.image);
    let has_option = |option: &str| {
        let mut arguments = container
            .command
            .iter()
            .chain(&container.args)
            .chain(&container.env);
        arguments.any(|text| text.contains(option))
    };
    let (_, software) = (IMAGES.iter().find(|(image, _)| name == *image))
        .or_else(|| IMAGE_KEYWORDS.iter().find(|(keyword, _)| name.contains(keyword)))
        .or_else(|| OPTIONS.iter().find(|(option, _)| has_option(option)))?;
    Some(*software)
}

/// The number of servers that the service stands for. It follows from the spec and not from the tasks, because a
/// cluster stays a cluster while its members are down or scaled to 0.
fn servers(state: &ClusterState, service: &Service) -> u64 {
    let spec = &service.spec;
    if is_client(service) {
        0
    } else if mode_of(spec) == "global" {
        let nodes = state.nodes.values();
        nodes
            .filter(|node| constraint::allows_node(&spec.task, node))
            .count() as u64
    } else {
        match replicas_of(spec) {
            0 => 1 + u64::from(service.had_several_replicas),
            replicas => replicas,
        }
    }
}

/// Whether the service only runs a tool of the server's image, for example to create topics or to take a
/// snapshot. That is a job, or a service that may end and that stores nothing.
fn is_client(service: &Service) -> bool {
    let task = &service.spec.task;
    let may_end = task
        .restart
        .as_ref()
        .is_some_and(|restart| restart.condition() != RestartCondition::Any);
    service.job.is_some() || may_end && task.container.mounts.iter().all(|mount| mount.read_only)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn software_is_recognized_by_image_or_option() {
        for (image, argument, expected) in [
            ("quay.io/coreos/etcd:v3@sha256:00", "", Some(Software::Etcd)),
            ("host:5000/kafka", "", Some(Software::Kafka)),
            ("bitnami/mariadb-galera:11", "", Some(Software::Galera)),
            ("mongo", "--replSet=rs0", Some(Software::Mongo)),
            ("mongo", "", None),
            ("postgres:18", "", None),
            ("provectuslabs/kafka-ui", "", None),
            ("etcd/tools:etcd", "", None),
        ] {
            let mut spec = ServiceSpec::default();
            spec.task.container.image = image.to_string();
            spec.task.container.args = vec![argument.to_string()];
            assert_eq!(software_of(&spec), expected, "{image}");
        }
    }
}
