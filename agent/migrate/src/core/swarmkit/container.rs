//! Reads the container options and the registry credentials of a Docker Swarm service.

use skep_model::*;

use super::shared_messages::driver;
use crate::core::protobuf::Message;

pub fn container(spec: &mut Message) -> ContainerSpec {
    if spec.flag(24) {
        spec.mark_unsupported("the isolation of Windows containers");
    }
    let login = spec.optional(10, "PullOptions", |options| options.string(64));
    ContainerSpec {
        image: spec.string(1),
        labels: spec.labels(2),
        command: spec.strings(3),
        args: spec.strings(4),
        env: spec.strings(5),
        dir: spec.string(6),
        user: spec.string(7),
        mounts: spec.list(8, "Mounts", mount),
        stop_grace_period: spec.nanos(9),
        registry_auth: login.filter(|login| !login.is_empty()),
        local_image: None,
        groups: spec.strings(11),
        secrets: spec.list(12, "Secrets", reference),
        tty: spec.flag(13),
        hostname: spec.string(14),
        dns: spec.optional(15, "DNSConfig", |dns| DnsConfig {
            nameservers: dns.strings(1),
            search: dns.strings(2),
            options: dns.strings(3),
        }),
        healthcheck: spec.optional(16, "Healthcheck", health),
        hosts: spec.strings(17),
        open_stdin: spec.flag(18),
        read_only: spec.flag(19),
        stop_signal: spec.string(20),
        configs: spec.list(21, "Configs", reference),
        privileges: spec.optional(22, "Privileges", privileges),
        init: spec.wrapped(23).map(|init| init != 0),
        isolation: "default".to_string(),
        sysctls: spec.labels(26),
        capability_add: spec.strings(27),
        capability_drop: spec.strings(28),
        ulimits: spec.list(29, "Ulimits", |limit| Ulimit {
            name: limit.string(1),
            soft: limit.int64(2),
            hard: limit.int64(3),
        }),
        oom_score_adj: spec.int64(30),
    }
}

fn reference(reference: &mut Message) -> SecretOrConfigReference {
    reference.mark_unsupported_if_set(4, "configs for the runtime (credential specs)");
    SecretOrConfigReference {
        id: reference.string(1).into(),
        name: reference.string(2),
        file: reference.optional(3, "File", |file| FileTarget {
            name: file.string(1),
            uid: file.string(2),
            gid: file.string(3),
            mode: file.uint32(4),
        }),
        revision: 0,
    }
}

fn health(check: &mut Message) -> HealthConfig {
    HealthConfig {
        test: check.strings(1),
        interval: check.nanos(2).unwrap_or_default(),
        timeout: check.nanos(3).unwrap_or_default(),
        retries: check.int64(4),
        start_period: check.nanos(5).unwrap_or_default(),
        start_interval: check.nanos(6).unwrap_or_default(),
    }
}

fn privileges(privileges: &mut Message) -> Privileges {
    privileges.mark_unsupported_if_set(1, "credential specs");
    let seccomp_modes = [SeccompMode::Default, SeccompMode::Unconfined, SeccompMode::Custom];
    Privileges {
        credential_spec: None,
        selinux: privileges.optional(2, "SELinuxContext", |context| SelinuxContext {
            disable: context.flag(1),
            user: context.string(2),
            role: context.string(3),
            kind: context.string(4),
            level: context.string(5),
        }),
        seccomp: privileges.optional(3, "Seccomp", |seccomp| Seccomp {
            mode: seccomp.enumeration(1, &seccomp_modes),
            profile: seccomp.bytes(2).to_vec().into(),
        }),
        app_armor: privileges.optional(4, "AppArmor", |options| AppArmor {
            mode: options.enumeration(1, &[AppArmorMode::Default, AppArmorMode::Disabled]),
        }),
        no_new_privileges: privileges.flag(5),
    }
}

fn mount(mount: &mut Message) -> Mount {
    let kind = match mount.uint64(1) {
        0 => MountKind::Bind,
        1 => MountKind::Volume,
        2 => MountKind::Tmpfs,
        other => {
            mount.mark_unsupported(match other {
                3 => "named pipes",
                4 => "cluster volumes (CSI)",
                _ => "the type of one of its mounts",
            });
            MountKind::Bind
        }
    };
    Mount {
        kind: kind.into(),
        source: mount.string(2),
        target: mount.string(3),
        read_only: mount.flag(4),
        bind: mount.optional(5, "BindOptions", bind).unwrap_or_default(),
        volume: mount.message(6, "VolumeOptions", |options| VolumeOptions {
            no_copy: options.flag(1),
            labels: options.labels(2),
            driver: options.message(3, "DriverConfig", driver),
            subpath: options.string(4),
        }),
        tmpfs: mount.message(7, "TmpfsOptions", tmpfs),
    }
}

fn bind(options: &mut Message) -> BindOptions {
    use Propagation::*;
    BindOptions {
        propagation: options.enumeration(1, &[Rprivate, Private, Rshared, Shared, Rslave, Slave]),
        non_recursive: options.flag(2),
        create_mountpoint: options.flag(3),
        read_only_non_recursive: options.flag(4),
        read_only_force_recursive: options.flag(5),
    }
}

fn tmpfs(tmpfs: &mut Message) -> TmpfsOptions {
    // Docker stores the options as one JSON string.
    let options = match tmpfs.string(3).as_str() {
        "" => Ok(None),
        text => serde_json::from_str::<Option<Vec<TmpfsOption>>>(text),
    };
    if options.is_err() {
        tmpfs.mark_unreadable(3);
    }
    TmpfsOptions {
        size: tmpfs.int64(1),
        mode: tmpfs.uint32(2),
        options: options.ok().flatten().unwrap_or_default(),
    }
}
