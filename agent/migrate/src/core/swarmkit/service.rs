//! Reads a Docker Swarm service's mode, resources, restart policy, placement, update settings, networks and
//! ports. `container.rs` reads the container options.

use skep_model::*;

use super::container::container;
use super::shared_messages::{annotations, driver, meta, platform, resources};
use crate::core::protobuf::{self, Message};

#[derive(Clone, Debug, Default)]
pub struct OldService {
    pub id: ServiceId,
    pub created_at: Timestamp,
    pub spec: ServiceSpec,
    /// The spec that a rollback restores. `None` if there is none, or if Skep cannot represent all of it.
    pub previous_spec: Option<ServiceSpec>,
    /// The ports, including the published port numbers that the old swarm allocated.
    pub ports: Vec<PortConfig>,
    pub update_state: UpdateState,
    /// The number of the latest run, if the service is a job.
    pub job_iteration: u64,
}

pub fn service(service: &mut Message) -> OldService {
    // Skip the versions of the current and the previous spec.
    service.skip(&[10, 11]);
    let previous = service
        .all_bytes(6)
        .pop()
        .map(|bytes| protobuf::read(bytes, spec));
    OldService {
        id: service.string(1).into(),
        created_at: meta(service).created_at,
        spec: service.message(3, "Spec", spec),
        previous_spec: previous.and_then(|(spec, issues)| issues.is_empty().then_some(spec)),
        ports: service.partial_message(4, "Endpoint", |endpoint| endpoint.list(2, "Ports", port)),
        update_state: service.partial_message(5, "UpdateStatus", update_state),
        job_iteration: service
            .partial_message(12, "JobStatus", |status| status.wrapped(1).unwrap_or_default()),
    }
}

/// Reads `UpdateStatus.UpdateState`. Skep uses the same numbers as swarmkit. The plan reports an unknown state,
/// and the service migrates as if no update had begun.
fn update_state(status: &mut Message) -> UpdateState {
    UpdateState::try_from(status.uint32(1).cast_signed()).unwrap_or_else(|_| {
        status.mark_unknown(1);
        UpdateState::NotStarted
    })
}

fn spec(spec: &mut Message) -> ServiceSpec {
    let (name, labels) = annotations(spec);
    ServiceSpec {
        name,
        labels,
        task: spec.message(2, "TaskTemplate", task_template).into(),
        mode: mode(spec),
        update: spec.optional(6, "UpdateConfig", update),
        rollback: spec.optional(9, "RollbackConfig", update),
        networks: spec.list(7, "Networks", network),
        endpoint: spec.optional(8, "EndpointSpec", |endpoint| EndpointSpec {
            mode: endpoint.enumeration(1, &[EndpointMode::Vip, EndpointMode::Dnsrr]),
            ports: endpoint.list(2, "Ports", port),
        }),
    }
}

fn mode(spec: &mut Message) -> Option<ServiceMode> {
    let modes = [
        spec.optional(3, "Replicated", |mode| {
            ServiceMode::Replicated(ReplicatedMode {
                replicas: Some(mode.uint64(1)),
            })
        }),
        spec.optional(4, "Global", |_| ServiceMode::Global(GlobalMode {})),
        spec.optional(10, "ReplicatedJob", |job| {
            ServiceMode::ReplicatedJob(ReplicatedJob {
                max_concurrent: job.uint64(1),
                total_completions: job.uint64(2),
            })
        }),
        spec.optional(11, "GlobalJob", |_| ServiceMode::GlobalJob(GlobalJob {})),
    ];
    let mode = modes.into_iter().flatten().next();
    if mode.is_none() {
        spec.mark_unsupported("the mode of this service");
    }
    mode
}

pub fn task_template(task: &mut Message) -> TaskSpec {
    task.mark_unsupported_if_set(10, "plugin services");
    // swarmkit stores the PID limit in the container spec, whereas the API has it with the other limits.
    let (pids, container) = task.message(1, "ContainerSpec", |spec| (spec.int64(25), container(spec)));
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
        force_update: task.uint64(9),
        runtime: "container".to_string(),
    }
}

fn requirements(requirements: &mut Message) -> ResourceRequirements {
    ResourceRequirements {
        limits: requirements.optional(1, "Limits", |limits| Limit {
            nano_cpus: limits.int64(1),
            memory: limits.int64(2),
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
        condition: policy.enumeration(1, &conditions),
        delay: policy.nanos(2),
        max_attempts: policy.uint64(3),
        window: policy.nanos(4),
    }
}

fn placement(placement: &mut Message) -> Placement {
    Placement {
        constraints: placement.strings(1),
        preferences: placement.list(2, "Preferences", |preference| Preference {
            spread: preference.message(1, "Spread", |spread| Spread {
                descriptor: spread.string(1),
            }),
        }),
        platforms: placement.list(3, "Platforms", platform),
        max_replicas: placement.uint64(4),
    }
}

fn update(config: &mut Message) -> UpdateConfig {
    use FailureAction::*;
    UpdateConfig {
        parallelism: config.uint64(1),
        delay: config.nanos(2).unwrap_or_default(),
        failure_action: config.enumeration(3, &[Pause, Continue, Rollback]),
        monitor: config.nanos(4).unwrap_or_default(),
        max_failure_ratio: f32::from_bits(config.uint32(5)),
        order: config.enumeration(6, &[UpdateOrder::StopFirst, UpdateOrder::StartFirst]),
    }
}

fn network(network: &mut Message) -> NetworkAttachmentConfig {
    NetworkAttachmentConfig {
        target: network.string(1).into(),
        aliases: network.strings(2),
        driver_opts: network.labels(4),
    }
}

fn port(port: &mut Message) -> PortConfig {
    PortConfig {
        name: port.string(1),
        protocol: port.enumeration(2, &[Protocol::Tcp, Protocol::Udp, Protocol::Sctp]),
        target_port: port.uint32(3),
        published_port: port.uint32(4),
        publish_mode: port.enumeration(5, &[PublishMode::Ingress, PublishMode::Host]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::protobuf::FieldIssue;

    #[test]
    fn an_unknown_update_state_is_reported() {
        let read = |number: u8| protobuf::read(&[1 << 3, number], update_state);
        assert_eq!(read(2), (UpdateState::Paused, Vec::new()));
        let issue = FieldIssue::Unknown("field 1".to_string());
        assert_eq!(read(7), (UpdateState::NotStarted, vec![issue]));
    }
}
