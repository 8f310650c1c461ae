//! Parses the options of the script commands `service create` and `service update`.

use skep_model::*;

use super::super::world::*;
use crate::cron::SCHEDULE_LABEL;

pub fn set(spec: &mut ServiceSpec, option: &str, value: &str) {
    let task = &mut spec.task;
    match option {
        "name" => spec.name = value.into(),
        "replicas" => spec.mode = service_spec("", value.parse().expect("replicas")).mode,
        "global" => spec.mode = Some(ServiceMode::Global(GlobalMode {})),
        "global-job" => spec.mode = Some(ServiceMode::GlobalJob(GlobalJob {})),
        "job" => {
            let (concurrent, total) = value.split_once('/').unwrap_or((value, value));
            spec.mode = Some(ServiceMode::ReplicatedJob(ReplicatedJob {
                max_concurrent: concurrent.parse().expect("number"),
                total_completions: total.parse().expect("number"),
            }));
        }
        "env" => task.container.env = vec![value.into()],
        "program" => task.container.args = vec![value.into()],
        "image" => task.container.image = value.into(),
        "gateway" => task.container.image = skep_model::gateway::IMAGE.into(),
        "network" => task.networks.push(NetworkAttachmentConfig {
            target: value.into(),
            ..Default::default()
        }),
        "publish" => spec.endpoint.get_or_insert_default().ports.push(port(value)),
        "unpublish" => spec.endpoint.get_or_insert_default().ports.clear(),
        "dnsrr" => spec.endpoint.get_or_insert_default().mode = EndpointMode::Dnsrr.into(),
        "constraint" => task.placement.get_or_insert_default().constraints = vec![value.into()],
        "spread" => {
            let spread = Spread {
                descriptor: value.into(),
            };
            let placement = task.placement.get_or_insert_default();
            placement.preferences.push(Preference { spread });
        }
        "max-replicas" => {
            task.placement.get_or_insert_default().max_replicas = value.parse().expect("number")
        }
        "arch" => {
            let platform = Platform {
                architecture: value.into(),
                os: "linux".into(),
            };
            task.placement.get_or_insert_default().platforms.push(platform);
        }
        "cpus" => {
            let nano_cpus = value.parse::<i64>().expect("cpus") * SECOND;
            reservations(task).nano_cpus = nano_cpus;
        }
        "memory" => reservations(task).memory = value.parse::<i64>().expect("GiB") << 30,
        "generic" => {
            let generic = generic(value);
            reservations(task).generic = generic;
        }
        "secret" => task.container.secrets.push(payload_reference(value)),
        "config" => task.container.configs.push(payload_reference(value)),
        "no-secret" => task.container.secrets.retain(|s| s.name != value),
        "unmount" => task.container.mounts.retain(|mount| mount.source != value),
        "volume" | "read" | "bind" => task.container.mounts.push(Mount {
            kind: if option == "bind" {
                MountKind::Bind
            } else {
                MountKind::Volume
            }
            .into(),
            source: value.into(),
            target: format!("/{value}"),
            read_only: option == "read",
            ..Default::default()
        }),
        "order" | "parallelism" | "every" | "on-failure" | "monitor" | "ratio" => {
            set_update(
                spec.update.get_or_insert_with(UpdateConfig::swarm_default),
                option,
                value,
            );
        }
        "restart" => task.restart.get_or_insert_default().condition = condition(value),
        "attempts" => task.restart.get_or_insert_default().max_attempts = value.parse().expect("number"),
        "window" => {
            task.restart.get_or_insert_default().window = value.parse::<i64>().ok().map(|s| s * SECOND)
        }
        "delay" => task.restart.get_or_insert_default().delay = value.parse::<i64>().ok().map(|s| s * SECOND),
        "cron" => {
            spec.labels.insert(SCHEDULE_LABEL.into(), value.replace('_', " "));
        }
        "no-cron" => drop(spec.labels.remove(SCHEDULE_LABEL)),
        "label" => {
            let (key, value) = value.split_once('=').unwrap_or((value, ""));
            spec.labels.insert(key.into(), value.into());
        }
        _ => panic!("unknown option {option}"),
    }
}

fn condition(word: &str) -> OpenEnum<RestartCondition> {
    RestartCondition::parse(word).expect("condition").into()
}

fn reservations(task: &mut TaskSpec) -> &mut Resources {
    let resources = task.resources.get_or_insert_default();
    resources.reservations.get_or_insert_default()
}

/// Parses generic resources such as `SSD=3,GPU=a,GPU=b`.
pub fn generic(text: &str) -> Vec<GenericResource> {
    let one = |term: &str| {
        let (kind, value) = term.split_once('=').expect("KIND=VALUE");
        let amount = value.parse().ok();
        GenericResource {
            kind: kind.into(),
            name: amount.is_none().then(|| value.into()),
            amount: amount.unwrap_or(0),
        }
    };
    text.split(',').map(one).collect()
}

fn set_update(config: &mut UpdateConfig, option: &str, value: &str) {
    let seconds = || value.parse::<i64>().expect("seconds") * SECOND;
    match (option, value) {
        ("order", "start-first") => config.order = UpdateOrder::StartFirst.into(),
        ("order", _) => config.order = UpdateOrder::StopFirst.into(),
        ("parallelism", _) => config.parallelism = value.parse().expect("number"),
        ("every", _) => config.delay = seconds(),
        ("monitor", _) => config.monitor = seconds(),
        ("ratio", _) => config.max_failure_ratio = value.parse().expect("ratio"),
        (_, "continue") => config.failure_action = FailureAction::Continue.into(),
        (_, "rollback") => config.failure_action = FailureAction::Rollback.into(),
        _ => config.failure_action = FailureAction::Pause.into(),
    }
}

fn port(text: &str) -> PortConfig {
    let (ports, suffix) = text.split_once('/').unwrap_or((text, ""));
    let (published, target) = ports.split_once(':').expect("P:T");
    PortConfig {
        published_port: published.parse().expect("port"),
        target_port: target.parse().expect("port"),
        protocol: if suffix == "udp" {
            Protocol::Udp
        } else {
            Protocol::Tcp
        }
        .into(),
        publish_mode: if suffix == "host" {
            PublishMode::Host
        } else {
            PublishMode::Ingress
        }
        .into(),
        ..Default::default()
    }
}

fn payload_reference(text: &str) -> SecretOrConfigReference {
    let (name, target) = text.split_once(':').unwrap_or((text, text));
    SecretOrConfigReference {
        revision: 0,
        id: name.into(),
        name: name.into(),
        file: Some(FileTarget {
            name: target.into(),
            mode: 0o444,
            ..Default::default()
        }),
    }
}
