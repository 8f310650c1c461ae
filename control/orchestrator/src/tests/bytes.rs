//! Golden tests of how commands, snapshots and other data are encoded. If a test here fails, old Raft logs
//! can no longer be read.

use prost::Message;
use skep_model::*;

use super::world::*;
use crate::assign::assign;
use crate::cron;
use crate::network::encryption;
use crate::snapshot::{SnapshotError, decode, encode};

fn hex(bytes: &[u8]) -> String {
    let line = |line: &[u8]| line.iter().map(|b| format!("{b:02x}")).collect::<String>();
    bytes.chunks(32).map(line).collect::<Vec<_>>().join("\n")
}

fn service_spec(name: &str, replicas: u64) -> ServiceSpec {
    let mut spec = super::world::service_spec(name, replicas);
    spec.task.container.args.clear();
    spec
}

/// A swarm with the worker `n1`. It has no feature level, so that a new level changes none of these bytes.
fn with_worker() -> World {
    let mut world = World::at_level(0);
    let node = Node {
        max_level: 0,
        ..node("n1")
    };
    world.apply(Change::CreateNode(CreateNode { node }));
    world
}

/// A small swarm that has every kind of record.
fn swarm() -> World {
    let mut world = with_worker();
    let spec = NetworkSpec {
        name: "app".into(),
        attachable: true,
        ..Default::default()
    };
    world.apply(Change::CreateNetwork(CreateNetwork {
        id: "app".into(),
        spec,
    }));
    let mut spec = service_spec("web", 2);
    spec.task.networks.push(NetworkAttachmentConfig {
        target: "app".into(),
        aliases: vec!["www".into()],
        ..Default::default()
    });
    let port = PortConfig {
        target_port: 80,
        ..Default::default()
    };
    spec.endpoint.get_or_insert_default().ports.push(port);
    world.apply(Change::CreateService(CreateService {
        id: "web".into(),
        spec,
    }));
    world.apply(Change::CreateAttachment(CreateAttachment {
        id: "a1".into(),
        node_id: "n1".into(),
        network: "app".into(),
        names: vec!["box".into()],
        ..Default::default()
    }));
    world.settle();
    world.report("web.1", TaskState::Failed);
    world.plan();
    world
}

#[test]
fn snapshot_bytes() {
    let world = swarm();
    let bytes = encode(&world.state);
    insta::assert_snapshot!(hex(&bytes));
    assert_eq!(decode(&bytes).unwrap(), world.state);
}

#[test]
fn command_bytes() {
    let lines: Vec<String> = swarm().log.iter().map(|(_, c)| hex(&c.encode_to_vec())).collect();
    insta::assert_snapshot!(lines.join("\n\n"));
}

#[test]
fn floating_ip_bytes() {
    let mut world = with_worker();
    let start = world.log.len();
    let id = || "a1".to_string();
    let mut spec = FloatingIpSpec {
        address: "192.168.50.100/24".into(),
        interface: "eth1".into(),
        constraints: vec!["node.id==n1".into()],
        allow_minority: false,
    };
    world.apply(Change::CreateFloatingIp(CreateFloatingIp {
        id: id().into(),
        spec: spec.clone(),
    }));
    world.plan();
    let node_id = "n1".to_string();
    world.apply(Change::MoveFloatingIp(MoveFloatingIp {
        id: id().into(),
        node_id: node_id.into(),
    }));
    let description = NodeDescription {
        dsr: Dsr::Dropped.into(),
        dsr_text: "0 of 5".into(),
        ..Default::default()
    };
    world.apply(Change::ReportNode(ReportNode {
        id: "n1".into(),
        description: Some(description),
        ..Default::default()
    }));
    let bytes = encode(&world.state);
    assert_eq!(decode(&bytes).unwrap(), world.state);
    spec.address = "192.168.50.101/24".into();
    world.apply(Change::CreateFloatingIp(CreateFloatingIp {
        id: "a2".into(),
        spec,
    }));
    world.apply(Change::RemoveFloatingIp(RemoveFloatingIp { id: id().into() }));
    let lines = world.log[start..].iter().map(|(_, c)| c.encode_to_vec());
    let lines: Vec<String> = [bytes].into_iter().chain(lines).map(|l| hex(&l)).collect();
    insta::assert_snapshot!(lines.join("\n\n"));
}

/// Checks the encoding of secrets, configs and a service that uses them.
#[test]
fn payload_bytes() {
    let mut world = with_worker();
    let start = world.log.len();
    let create = |kind: SecretOrConfigKind, id: &str| {
        let mut spec = SecretOrConfigSpec {
            data: "{{.Task.ID}}".into(),
            templating: Some(Driver {
                name: "golang".into(),
                ..Default::default()
            }),
            ..Default::default()
        };
        spec.name = id.into();
        Change::CreateSecretOrConfig(CreateSecretOrConfig {
            kind: kind.into(),
            id: id.into(),
            spec,
        })
    };
    world.apply(create(SecretOrConfigKind::Secret, "s1"));
    world.apply(create(SecretOrConfigKind::Config, "c1"));
    let reference = |id: &str| SecretOrConfigReference {
        id: id.into(),
        name: id.into(),
        revision: 0,
        file: Some(FileTarget {
            name: "file".into(),
            uid: "1".into(),
            gid: "2".into(),
            mode: 0o400,
        }),
    };
    let mut spec = service_spec("web", 1);
    let container = &mut spec.task.container;
    container.secrets.push(reference("s1"));
    container.configs.push(reference("c1"));
    container.oom_score_adj = -5;
    container.privileges = Some(Privileges {
        selinux: Some(SelinuxContext {
            disable: true,
            user: "u".into(),
            role: "r".into(),
            kind: "t".into(),
            level: "l".into(),
        }),
        seccomp: Some(Seccomp {
            mode: SeccompMode::Custom.into(),
            profile: "{}".into(),
        }),
        app_armor: Some(AppArmor {
            mode: AppArmorMode::Disabled.into(),
        }),
        credential_spec: None,
        no_new_privileges: true,
    });
    container.mounts.push(Mount {
        kind: MountKind::Tmpfs.into(),
        target: "/tmp".into(),
        tmpfs: TmpfsOptions {
            options: vec![TmpfsOption {
                words: vec!["noexec".into()],
            }],
            ..Default::default()
        },
        ..Default::default()
    });
    container.mounts.push(Mount {
        kind: MountKind::Bind.into(),
        source: "/srv".into(),
        target: "/srv".into(),
        bind: BindOptions {
            propagation: Propagation::Rslave.into(),
            non_recursive: true,
            create_mountpoint: true,
            read_only_non_recursive: true,
            read_only_force_recursive: true,
        },
        ..Default::default()
    });
    container.mounts.push(Mount {
        kind: MountKind::Volume.into(),
        source: "v".into(),
        target: "/v".into(),
        volume: VolumeOptions {
            subpath: "a".into(),
            ..Default::default()
        },
        ..Default::default()
    });
    let resources = spec.task.resources.get_or_insert_default();
    (resources.swap, resources.memory_swappiness) = (Some(-1), Some(0));
    world.apply(Change::CreateService(CreateService {
        id: "web".into(),
        spec,
    }));
    let labels = SecretOrConfigSpec {
        name: "s1".into(),
        labels: [("a".into(), "b".into())].into(),
        ..Default::default()
    };
    world.apply(Change::UpdateSecretOrConfig(UpdateSecretOrConfig {
        kind: SecretOrConfigKind::Secret.into(),
        id: "s1".into(),
        version: world.state.secrets["s1"].meta.version,
        spec: labels,
    }));
    world.settle();
    assert_eq!(world.state.secrets["s1"].spec.labels.len(), 1);
    let items = assign(&world.state, &"n1".into(), &Default::default());
    let items: Vec<Vec<u8>> = items
        .secrets_and_configs
        .values()
        .map(|i| i.encode_to_vec())
        .collect();
    assert_eq!(items.len(), 2);
    world.apply(Change::RemoveSecretOrConfig(RemoveSecretOrConfig {
        kind: SecretOrConfigKind::Config.into(),
        id: "c1".into(),
    }));
    let bytes = encode(&world.state);
    assert_eq!(decode(&bytes).unwrap(), world.state);
    let lines = world.log[start..].iter().map(|(_, c)| c.encode_to_vec());
    let lines: Vec<String> = [bytes]
        .into_iter()
        .chain(items)
        .chain(lines)
        .map(|l| hex(&l))
        .collect();
    insta::assert_snapshot!(lines.join("\n\n"));
}

/// Checks the encoding of a service in the middle of an update. A new leader with any version of Skep must be
/// able to continue the update.
#[test]
fn update_bytes() {
    let mut world = with_worker();
    let start = world.log.len();
    let mut spec = service_spec("web", 2);
    let config = UpdateConfig {
        parallelism: 2,
        delay: 3,
        failure_action: FailureAction::Rollback.into(),
        monitor: 4,
        max_failure_ratio: 0.5,
        order: UpdateOrder::StartFirst.into(),
    };
    spec.update = Some(config);
    spec.rollback = Some(UpdateConfig::swarm_default());
    spec.task.container.healthcheck = Some(HealthConfig {
        test: vec!["CMD".into(), "true".into()],
        interval: 1_000_000,
        timeout: 2_000_000,
        retries: 3,
        start_period: 4_000_000,
        start_interval: 5_000_000,
    });
    world.apply(Change::CreateService(CreateService {
        id: "web".into(),
        spec: spec.clone(),
    }));
    world.settle();
    spec.task.force_update = 1;
    let version = world.state.services["web"].meta.version;
    world.apply(Change::UpdateService(UpdateService {
        id: "web".into(),
        version,
        spec,
        rollback: false,
    }));
    world.plan();
    world.run_nodes();
    world.report("web.1", TaskState::Failed);
    world.plan();
    let bytes = encode(&world.state);
    assert_eq!(decode(&bytes).unwrap(), world.state);
    let lines = world.log[start..].iter().map(|(_, c)| c.encode_to_vec());
    let lines: Vec<String> = [bytes].into_iter().chain(lines).map(|l| hex(&l)).collect();
    insta::assert_snapshot!(lines.join("\n\n"));
}

/// Checks the encoding of global services and jobs.
#[test]
fn mode_bytes() {
    let mut world = with_worker();
    let start = world.log.len();
    let job = ReplicatedJob {
        max_concurrent: 1,
        total_completions: 2,
    };
    let modes = [
        ("all", ServiceMode::Global(GlobalMode {})),
        ("each", ServiceMode::GlobalJob(GlobalJob {})),
        ("work", ServiceMode::ReplicatedJob(job)),
    ];
    for (name, mode) in modes {
        let mut spec = service_spec(name, 0);
        spec.mode = Some(mode);
        let id = name.to_string();
        world.apply(Change::CreateService(CreateService { id: id.into(), spec }));
    }
    world.settle();
    world.report("work.0", TaskState::Complete);
    world.settle();
    let work = world.state.services["work"].clone();
    world.apply(Change::UpdateService(UpdateService {
        id: "work".into(),
        version: work.meta.version,
        spec: work.spec.clone(),
        rollback: false,
    }));
    world.plan();
    let bytes = encode(&world.state);
    assert_eq!(decode(&bytes).unwrap(), world.state);
    let lines = world.log[start..].iter().map(|(_, c)| c.encode_to_vec());
    let lines: Vec<String> = [bytes].into_iter().chain(lines).map(|l| hex(&l)).collect();
    insta::assert_snapshot!(lines.join("\n\n"));
}

/// Checks the encoding of a service with a schedule, including its runs.
#[test]
fn cron_bytes() {
    let mut world = with_worker();
    let start = world.log.len();
    let mut spec = service_spec("dump", 0);
    spec.labels
        .insert(cron::SCHEDULE_LABEL.into(), "@every 60s".into());
    world.apply(Change::CreateService(CreateService {
        id: "dump".into(),
        spec,
    }));
    world.settle();
    world.now += 180 * SECOND;
    world.settle();
    world.report("dump.1", TaskState::Failed);
    world.apply(Change::RunService(RunService {
        service_id: "dump".into(),
        concurrency: Concurrency::Replace.into(),
        ..Default::default()
    }));
    let bytes = encode(&world.state);
    assert_eq!(decode(&bytes).unwrap(), world.state);
    let lines = world.log[start..].iter().map(|(_, c)| c.encode_to_vec());
    let lines: Vec<String> = [bytes].into_iter().chain(lines).map(|l| hex(&l)).collect();
    insta::assert_snapshot!(lines.join("\n\n"));
}

/// Checks the encoding of the assignments that a node gets when the swarm encrypts all networks.
#[test]
fn item_bytes() {
    let mut world = swarm();
    let mut spec = ClusterSpec::default();
    spec.labels.insert(encryption::LABEL.into(), "true".into());
    world.apply(Change::UpdateCluster(UpdateCluster {
        spec: Some(spec),
        ..Default::default()
    }));
    let key = TunnelKey {
        slot: 1,
        public_key: vec![7; 32],
    };
    let description = NodeDescription {
        tunnel_keys: vec![key],
        mtu: 1400,
        local_networks: vec!["172.17.0.0/16".into()],
        ..Default::default()
    };
    world.apply(Change::ReportNode(ReportNode {
        id: "n1".into(),
        description: Some(description),
        ..Default::default()
    }));
    let items = ["m1", "n1"].map(|node| assign(&world.state, &node.into(), &Default::default()));
    assert!(items[0].peers["n1"].tunnel_keys.len() == 1 && items[1].networks["app"].encrypted);
    let lines = items.map(|items| {
        let bytes = items.encode_to_vec();
        assert_eq!(Assignments::decode(bytes.as_slice()).unwrap(), items);
        hex(&bytes)
    });
    insta::assert_snapshot!(lines.join("\n\n"));
}

#[test]
fn other_bytes_are_refused() {
    assert!(matches!(decode(&[0xff; 9]), Err(SnapshotError::Decode(_))));
    assert!(matches!(decode(&[]), Err(SnapshotError::Format(0))));
    assert!(matches!(decode(&[8, 2]), Err(SnapshotError::Format(2))));
}
