//! Reads the swarm's cluster object: id, settings, address pools and unlock key. Certificates, join tokens
//! and network keys are not migrated.

use skep_model::*;

use super::shared_messages::{annotations, driver, meta};
use crate::core::decrypt;
use crate::core::protobuf::Message;

pub fn cluster(cluster: &mut Message) -> Cluster {
    // Skip the root CA with the join tokens, the network keys with their Lamport clock, and the revoked
    // certificates.
    cluster.skip(&[4, 5, 6, 8]);
    if cluster.flag(10) {
        cluster.mark_unsupported("FIPS mode");
    }
    let mut unlock_keys = cluster.list(9, "UnlockKeys", |key| {
        let text = decrypt::format_unlock_key(key.bytes(3));
        key.skip_rest();
        text
    });
    let or = |value: u32, default: u32| if value == 0 { default } else { value };
    Cluster {
        id: cluster.string(1).into(),
        meta: meta(cluster),
        spec: cluster.message(3, "Spec", spec),
        default_address_pools: cluster.strings(11),
        default_address_pools_set: true,
        subnet_size: or(cluster.uint32(12), 24),
        data_path_port: or(cluster.uint32(13), 4789),
        unlock_key: unlock_keys.pop().unwrap_or_default(),
        ..Cluster::default()
    }
}

fn spec(spec: &mut Message) -> ClusterSpec {
    let (name, labels) = annotations(spec);
    // The acceptance policy has had no effect since Docker 1.12.
    spec.skip(&[2]);
    ClusterSpec {
        name,
        labels,
        orchestration: spec.message(3, "Orchestration", |orchestration| Orchestration {
            task_history_limit: Some(orchestration.int64(1)),
        }),
        raft: spec.message(4, "Raft", |raft| RaftConfig {
            snapshot_interval: raft.uint64(1),
            keep_old_snapshots: Some(raft.uint64(2)),
            log_entries_for_slow_followers: raft.uint64(3),
            heartbeat_tick: raft.int64(4),
            election_tick: raft.int64(5),
        }),
        dispatcher: spec.message(5, "Dispatcher", |dispatcher| DispatcherConfig {
            heartbeat_period: dispatcher.nanos(1).unwrap_or_default(),
        }),
        ca: spec.message(6, "CAConfig", ca_config),
        task_defaults: spec.message(7, "TaskDefaults", |defaults| TaskDefaults {
            log_driver: defaults.optional(1, "LogDriver", driver),
        }),
        encryption: spec.message(8, "EncryptionConfig", |encryption| EncryptionConfig {
            auto_lock_managers: encryption.flag(1),
        }),
    }
}

fn ca_config(config: &mut Message) -> CaConfig {
    config.mark_unsupported_if_set(2, "external certificate authorities");
    config.mark_unsupported_if_set(3, "a root certificate of your own (--ca-cert)");
    // Skip the key of the custom root certificate (`--ca-cert`).
    config.skip(&[4]);
    CaConfig {
        node_cert_expiry: config.nanos(1).unwrap_or_default(),
        force_rotate: config.uint64(5),
    }
}
