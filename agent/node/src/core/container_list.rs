//! Compares the Docker Engine's container list with what the node already knows. Decides which containers to
//! inspect, and which state to assume if an inspection fails.
//!
//! The Engine serves the list from a copy in memory. An inspection, however, needs the container's lock. A
//! starting container holds that lock while it waits for a volume's server. So the inspection hangs if that
//! server does not respond.

use std::path::Path;

use skep_docker::core::container::{Container, Health, Phase};

/// Whether the container must be inspected. That is the case if its cached state is missing or incomplete, or
/// differs from `row`, the container's entry in the Engine's container list.
pub fn needs_inspection(cached: Option<&Container>, row: &Container) -> bool {
    if cached.is_some_and(|cached| !cached.is_inspected || cached.is_paused != row.is_paused) {
        return true;
    }
    match (cached.map(|cached| (&cached.phase, cached.health)), &row.phase) {
        (Some((Phase::Created, _)), Phase::Created) => false,
        // Health is not compared, because the list shows none for an exited container.
        (Some((Phase::Exited { .. }, _)), Phase::Exited { .. }) => false,
        // A process id of 0 means that the cached state came from the list, not from an inspection.
        (Some((Phase::Running { pid }, health)), Phase::Running { .. }) => *pid == 0 || health != row.health,
        _ => true,
    }
}

/// Whether the container may change without an event, so that only a list shows the change. The node cannot
/// watch the process of a container that it has not inspected. A container whose health check failed during a
/// freeze counts as starting here, but is unhealthy for the Engine, which then reports no later failure.
pub fn needs_list(cached: &Container) -> bool {
    matches!(cached.phase, Phase::Running { pid } if pid == 0 || cached.health == Health::Starting)
}

/// Describes the running containers whose volumes are not in Docker's `current` data root.
pub fn old_data_root<'a>(containers: impl Iterator<Item = &'a Container>, current: &Path) -> Option<String> {
    let running = containers.filter(|one| matches!(one.phase, Phase::Running { .. }));
    let writers =
        running.filter_map(|one| Some((one.writer.as_ref()?.slot.as_str(), one.data_root.as_ref()?)));
    let (names, roots): (Vec<_>, Vec<_>) = writers.filter(|(_, root)| *root != current).unzip();
    Some(format!(
        "Docker's data root has changed from {} to {}. These tasks still write to their old volumes, and their replacements would lose those writes: {}",
        roots.first()?.display(),
        current.display(),
        names.join(", ")
    ))
}

/// Returns the state to assume for a container that is listed but cannot be inspected.
pub fn without_inspection(cached: Option<&Container>, row: Container) -> Container {
    let Some(cached) = cached else { return row };
    let row = Container {
        databases: cached.databases.clone(),
        is_inspected: cached.is_inspected,
        ..row
    };
    match (&cached.phase, &row.phase) {
        // Trust the cached exit: the exit event arrives before the Engine updates its list.
        (Phase::Exited { .. }, _) => cached.clone(),
        (Phase::Running { .. }, Phase::Running { .. }) => Container {
            phase: cached.phase.clone(),
            stop_signal: cached.stop_signal.clone(),
            data_root: cached.data_root.clone(),
            start_period: cached.start_period,
            health_output: cached.health_output.clone(),
            ..row
        },
        (Phase::Running { .. }, Phase::Exited { .. }) => Container {
            health: cached.health,
            health_output: cached.health_output.clone(),
            ..row
        },
        (Phase::Running { .. }, Phase::Created) => cached.clone(),
        (Phase::Created, _) => row,
    }
}

#[cfg(test)]
mod tests {
    use skep_docker::core::container::Health::{Healthy, Starting, Unchecked, Unhealthy};
    use skep_docker::core::container::Phase::{Created, Exited, Running};

    use super::*;

    fn container(phase: Phase, health: Health) -> Container {
        Container {
            id: "c1".into(),
            task_id: "t1".into(),
            phase,
            health,
            health_output: String::new(),
            is_paused: false,
            start_period: 0,
            is_data_non_local: false,
            stop_signal: String::new(),
            data_root: None,
            writer: None,
            databases: Vec::new(),
            is_inspected: true,
            dynamic_ports: Vec::new(),
        }
    }

    #[test]
    fn only_a_row_that_differs_needs_an_inspection() {
        let known = container(Running { pid: 7 }, Healthy);
        let row = container(Running { pid: 0 }, Healthy);
        assert!(!needs_inspection(Some(&known), &row));
        assert!(needs_inspection(None, &row));
        assert!(needs_inspection(Some(&row), &row));
        assert!(needs_inspection(
            Some(&known),
            &container(Running { pid: 0 }, Unhealthy)
        ));
        let ended = container(Exited { code: 1 }, Unchecked);
        assert!(needs_inspection(Some(&known), &ended));
        assert!(!needs_inspection(
            Some(&container(Exited { code: 1 }, Unhealthy)),
            &ended
        ));
    }

    #[test]
    fn only_an_uninspected_or_starting_container_needs_a_list() {
        assert!(needs_list(&container(Running { pid: 0 }, Healthy)));
        assert!(needs_list(&container(Running { pid: 7 }, Starting)));
        assert!(!needs_list(&container(Running { pid: 7 }, Healthy)));
        assert!(!needs_list(&container(Exited { code: 1 }, Starting)));
    }

    #[test]
    fn row_only_advances_state_and_keeps_other_fields() {
        let unhealthy = container(Running { pid: 7 }, Unhealthy);
        let after =
            |known: &Container, phase, health| without_inspection(Some(known), container(phase, health));
        assert_eq!(after(&unhealthy, Running { pid: 0 }, Unhealthy), unhealthy);
        assert_eq!(after(&unhealthy, Created, Unchecked), unhealthy);
        let ended = after(&unhealthy, Exited { code: 1 }, Unchecked);
        assert_eq!(ended, container(Exited { code: 1 }, Unhealthy));
        assert_eq!(after(&ended, Running { pid: 0 }, Healthy), ended);
    }
}
