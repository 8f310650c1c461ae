//! Labels and defaults for the updates that `plan/update.rs` runs. `skep.update.deadline` limits how long a
//! new task may take to start. `skep.drain` limits how long a stopping task may keep its open connections.

use skep_model::*;

use crate::labels;

/// This label limits how long a new task may take to start running. When the deadline passes, an update is
/// stopped. During a node drain, the old task is stopped instead. `0` means no limit.
pub const DEADLINE_LABEL: &str = "skep.update.deadline";
const DEFAULT_DEADLINE: Nanos = 600 * SECOND;

/// This label limits how long a stopping task may keep its open connections before it gets the stop signal.
/// The time starts when the task stops getting new traffic.
pub const DRAIN_LABEL: &str = "skep.drain";
const DEFAULT_DRAIN: Nanos = 5 * SECOND;
const DEFAULT_TRANSFER_DRAIN: Nanos = 60 * SECOND;

/// The default of `--update-monitor` (swarmkit api/defaults/service.go).
const DEFAULT_MONITOR: Nanos = 5 * SECOND;
/// How far the monitor time outlasts an `--update-delay` that is at least as long as `--update-monitor`.
const MONITOR_MARGIN: Nanos = SECOND;

/// The settings of the current update or rollback.
pub fn config(service: &Service) -> UpdateConfig {
    let config = if service.update_state().is_rollback() {
        service.spec.rollback
    } else {
        service.spec.update
    };
    config.unwrap_or_else(UpdateConfig::swarm_default)
}

/// The value of `--update-monitor`, or its default.
pub fn monitor(config: &UpdateConfig) -> Nanos {
    match config.monitor {
        0 => DEFAULT_MONITOR,
        monitor => monitor,
    }
}

/// How long a new task is monitored. If the task ends within this time, the update counts it as failed.
///
/// This time always outlasts `--update-delay`. Swarm extends it in the same way, but only for the last batch.
pub fn monitor_time(config: &UpdateConfig) -> Nanos {
    match monitor(config) {
        monitor if monitor > config.delay => monitor,
        _ => config.delay.saturating_add(MONITOR_MARGIN),
    }
}

/// How long a new task may take to start running. Without the label `skep.update.deadline`, this is
/// `DEFAULT_DEADLINE` plus the start period of the service's health check.
pub fn deadline(service: &Service) -> Nanos {
    let health = service.spec.task.container.healthcheck.as_ref();
    match labels::duration(&service.spec.labels, DEADLINE_LABEL) {
        Some(0) => Nanos::MAX,
        Some(deadline) => deadline,
        None => DEFAULT_DEADLINE.saturating_add(health.map_or(0, |h| h.start_period)),
    }
}

/// How long a stopping task may keep its open connections before it gets the stop signal.
pub fn drain(spec: &ServiceSpec) -> Nanos {
    labels::duration(&spec.labels, DRAIN_LABEL).unwrap_or(DEFAULT_DRAIN)
}

/// Like [`drain`], for downloads and uploads while another task serves new clients.
///
/// By default, transfers get no extra time if an update replaces the task and that would do harm. With
/// `stop-first`, the slot's new task waits meanwhile. With `start-first`, both tasks write to the same volumes.
pub fn transfer_drain(service: &Service, task: &Task, is_outdated: impl Fn() -> bool) -> Nanos {
    let is_replaced = task.desired_state == TaskState::Shutdown && is_outdated();
    let mut mounts = task.spec.container.mounts.iter();
    let is_urgent = is_replaced
        && (config(service).order() == UpdateOrder::StopFirst
            || mounts.any(|mount| mount.kind() == MountKind::Volume && !mount.read_only));
    let default = if is_urgent {
        DEFAULT_DRAIN
    } else {
        DEFAULT_TRANSFER_DRAIN
    };
    labels::duration(&service.spec.labels, DRAIN_LABEL).unwrap_or(default)
}

/// Like [`drain`], for a task that stops because its volumes move. The default is shorter, because no other
/// task serves new clients meanwhile.
pub fn drain_for_move(spec: &ServiceSpec) -> Nanos {
    labels::duration(&spec.labels, DRAIN_LABEL).unwrap_or(SECOND)
}

/// Whether the service's tasks count as running only once they listen on a port. This applies to a service
/// without a health check that publishes a TCP port or updates with `start-first`. Other services are left
/// out because their tasks might never listen.
pub fn runs_when_listening(spec: &ServiceSpec) -> bool {
    let start_first = spec.update.is_some_and(|u| u.order() == UpdateOrder::StartFirst);
    let mut published = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    let bound = address_ports::of(&spec.task.container);
    let publishes_tcp = published.any(|port| port.protocol() == Protocol::Tcp)
        || bound.iter().any(|port| port.protocol == Protocol::Tcp);
    (start_first || publishes_tcp) && spec.task.container.healthcheck.is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfers_do_not_delay_a_replacement_that_waits_or_shares_a_volume() {
        use {TaskState::*, UpdateOrder::*};
        // The order, the task's desired state, whether it is outdated, whether it writes, and the label.
        for (order, state, is_outdated, writes, label, expected_s) in [
            (StopFirst, Shutdown, true, false, None, 5),
            (StopFirst, Shutdown, true, false, Some("30s"), 30),
            (StartFirst, Shutdown, true, false, None, 60),
            (StartFirst, Shutdown, true, true, None, 5),
            // A node drain and a scale-down.
            (StopFirst, Shutdown, false, true, None, 60),
            (StopFirst, Remove, true, true, None, 60),
        ] {
            let mut service = Service::default();
            service.spec.update = Some(UpdateConfig {
                order: order.into(),
                ..UpdateConfig::swarm_default()
            });
            let label = label.map(|value| (DRAIN_LABEL.to_string(), value.to_string()));
            service.spec.labels.extend(label);
            service.spec.task.container.mounts.push(Mount {
                kind: MountKind::Volume.into(),
                source: "data".into(),
                read_only: !writes,
                ..Mount::default()
            });
            let task = Task {
                spec: service.spec.task.clone(),
                desired_state: state.into(),
                ..Task::default()
            };
            assert_eq!(
                transfer_drain(&service, &task, || is_outdated),
                expected_s * SECOND
            );
        }
    }
}
