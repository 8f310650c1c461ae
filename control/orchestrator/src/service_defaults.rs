//! Defines a service's default stop grace period and restart delay. `update_settings.rs` has the defaults for
//! updates, and `control/model/src/cluster_spec.rs` has the defaults for the swarm.
//!
//! In Swarm: swarmkit api/defaults/service.go.

use skep_model::*;

use crate::update_settings;

/// The time from the stop signal until the container is killed.
const STOP_GRACE_PERIOD: Nanos = 10 * SECOND;
/// The time from the end of a task until its replacement starts.
pub const RESTART_DELAY: Nanos = 5 * SECOND;

/// Writes the default values into a spec. The API shows this result for `inspect?insertDefaults=true`.
pub fn insert(spec: &mut ServiceSpec) {
    insert_into_task(&mut spec.task);
    for config in [&mut spec.update, &mut spec.rollback] {
        let config = config.get_or_insert_with(UpdateConfig::swarm_default);
        config.monitor = update_settings::monitor(config);
    }
}

pub fn insert_into_task(task: &mut TaskSpec) {
    let container = &mut task.container;
    container.stop_grace_period.get_or_insert(STOP_GRACE_PERIOD);
    container.dns.get_or_insert_default();
    let resources = task.resources.get_or_insert_default();
    resources.limits.get_or_insert_default();
    resources.reservations.get_or_insert_default();
    let restart = task.restart.get_or_insert_default();
    restart.delay.get_or_insert(RESTART_DELAY);
    task.placement.get_or_insert_default();
}
