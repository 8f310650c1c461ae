//! Reads a Docker Swarm service's mode, resources, restart policy, placement, update settings, networks and ports. `container.rs`
//! reads the container options.

use skep_model::*;

use super::container::container;
use super::parts::{annotations, driver, meta, platform, resources};
use crate::core::wire::{self, Message};

/// The values of `UpdateStatus.UpdateState` in which tasks of two versions may run: updating, paused, rolling back, rollback paused.
const UNFINISHED: [u64; 4] = [1, 2, 4, 5];

#[derive(Clone, Debug, Default)]
pub struct OldService {
    pub id: String,
    pub created_at: Timestamp,
    pub spec: ServiceSpec,
    /// The spec that a rollback restores. `None` if there is none, or if Skep cannot represent all of it.
    pub previous_spec: Option<ServiceSpec>,
    /// The ports, including the published port numbers that the old swarm allocated.
    pub ports: Vec<PortConfig>,
    pub is_being_updated: bool,
    /// The number of the latest run, if the service is a job.
    pub job_iteration: u64,
}

pub fn service(service: &mut Message) -> OldService {
    // Skip the versions of the current and the previous spec.
    service.skip(&[10, 11]);
    let previous = service.all_bytes(6).pop().map(|bytes| wire::read(bytes, spec));
    OldService {
        id: service.text(1),
        created_at: meta(service).created_at,
        spec: service.message(3, "Spec", spec),
        previous_spec: previous.and_then(|(spec, remarks)| remarks.is_empty().then_some(spec)),
        ports: service.message(4, "Endpoint", |endpoint| {
            let ports = endpoint.list(2, "Ports", port);
            endpoint.skip_rest();
            ports
        }),
        is_being_updated: service.message(5, "UpdateStatus", |status| {
            let state = status.number(1);
            status.skip_rest();
            UNFINISHED.contains(&state)
        }),
        job_iteration: service.message(12, "JobStatus", |status| {
            let iteration = status.wrapped(1);
            status.skip_rest();
            iteration.unwrap_or_default()
        }),
    }
}

fn spec(spec: &mut Message) -> ServiceSpec {
    let (name, labels) = annotations(spec);
    ServiceSpec {
        name,
        labels,
        task: spec.message(2, "TaskTemplate", task).into(),
        mode: mode(spec),
        update: spec.optional(6, "UpdateConfig", update),
        rollback: spec.optional(9, "RollbackConfig", update),
        networks: spec.list(7, "Networks", network),
        endpoint: spec.optional(8, "EndpointSpec", |endpoint| EndpointSpec {
            mode: endpoint.choice(1, &[EndpointMode::Vip, EndpointMode::Dnsrr]),
            ports: endpoint.list(2, "Ports", port),
        }),
    }
}

fn mode(spec: &mut Message) -> Option<ServiceMode> {
    let modes = [
        spec.optional(3, "Replicated", |mode| {
            ServiceMode::Replicated(ReplicatedMode {
                replicas: Some(mode.number(1)),
            })
        }),
        spec.optional(4, "Global", |_| ServiceMode::Global(GlobalMode {})),
        spec.optional(10, "ReplicatedJob", |job| {
            ServiceMode::ReplicatedJob(ReplicatedJob {
                max_concurrent: job.number(1),
                total_completions: job.number(2),
            })
        }),
        spec.optional(11, "GlobalJob", |_| ServiceMode::GlobalJob(GlobalJob {})),
    ];
    let mode = modes.into_iter().flatten().next();
    if mode.is_none() {
        spec.refuse("the mode of this service");
    }
    mode
}

fn task(task: &mut Message) -> TaskSpec {
    task.refuse_field(10, "plugin services");
    // swarmkit stores the PID limit in the container spec, whereas the API has it with the other limits.
    let (pids, container) = task.message(1, "ContainerSpec", |spec| (spec.signed(25), container(spec)));
    let mut resources = task.optional(2, "Resources", requirements);
    if pids > 0 {
        resources
            .get_or_insert_default()
            .limits
            .get_or_insert_default()
            .pids = pids;
    }
    TaskSpec {
        container,
        resources,
        restart: task.optional(4, "RestartPolicy", restart),
        placement: task.optional(5, "Placement", placement),
        log_driver: task.optional(6, "LogDriver", driver),
        networks: task.list(7, "Networks", network),
        force_update: task.number(9),
        runtime: "container".to_string(),
    }
}

fn requirements(requirements: &mut Message) -> ResourceRequirements {
    ResourceRequirements {
        limits: requirements.optional(1, "Limits", |limits| Limit {
            nano_cpus: limits.signed(1),
            memory: limits.signed(2),
            pids: 0,
        }),
        reservations: requirements.optional(2, "Reservations", resources),
        swap: requirements.wrapped(3).map(u64::cast_signed),
        memory_swappiness: requirements.wrapped(4).map(u64::cast_signed),
    }
}

fn restart(policy: &mut Message) -> RestartPolicy {
    let conditions = [
        RestartCondition::None,
        RestartCondition::OnFailure,
        RestartCondition::Any,
    ];
    RestartPolicy {
        condition: policy.choice(1, &conditions),
        delay: policy.nanos(2),
        max_attempts: policy.number(3),
        window: policy.nanos(4),
    }
}

fn placement(placement: &mut Message) -> Placement {
    Placement {
        constraints: placement.texts(1),
        preferences: placement.list(2, "Preferences", |preference| Preference {
            spread: preference.message(1, "Spread", |spread| Spread { over: spread.text(1) }),
        }),
        platforms: placement.list(3, "Platforms", platform),
        max_replicas: placement.number(4),
    }
}

fn update(config: &mut Message) -> UpdateConfig {
    use FailureAction::*;
    UpdateConfig {
        parallelism: config.number(1),
        delay: config.nanos(2).unwrap_or_default(),
        failure_action: config.choice(3, &[Pause, Continue, Rollback]),
        monitor: config.nanos(4).unwrap_or_default(),
        max_failure_ratio: f32::from_bits(config.small(5)),
        order: config.choice(6, &[UpdateOrder::StopFirst, UpdateOrder::StartFirst]),
    }
}

fn network(network: &mut Message) -> NetworkAttachmentConfig {
    NetworkAttachmentConfig {
        target: network.text(1),
        aliases: network.texts(2),
        driver_opts: network.labels(4),
    }
}

fn port(port: &mut Message) -> PortConfig {
    PortConfig {
        name: port.text(1),
        protocol: port.choice(2, &[Protocol::Tcp, Protocol::Udp, Protocol::Sctp]),
        target_port: port.small(3),
        published_port: port.small(4),
        publish_mode: port.choice(5, &[PublishMode::Ingress, PublishMode::Host]),
    }
}
