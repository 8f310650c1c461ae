//! Reads and validates the labels that control volume replication and failover.

use skep_model::*;

use crate::constraint::{self, Constraint};
use crate::labels;
use crate::state::ClusterState;
use crate::volume_data::backup_labels::{OFF, ON, get};

/// The label that controls replication. Its value is `true`, `false`, or the replication interval.
pub const REPLICATION: &str = "skep.volume.replication";
/// This label holds the constraints that a standby node must meet, or [`ALL_NODES`]. On the swarm, it sets
/// the default.
pub const NODES: &str = "skep.volume.replication-nodes";
pub const ALL_NODES: &str = "all";
/// This label sets the maximum time for which replication may freeze the task.
pub const MAX_PAUSE: &str = "skep.volume.replication-pause";
/// This label sets how long the task's node must be unreachable before an automatic failover. The value may
/// also be `never`.
pub const FAILOVER: &str = "skep.volume.failover";

pub const DEFAULT_INTERVAL: Nanos = 60 * SECOND;
pub const DEFAULT_PAUSE: Nanos = SECOND;

/// Parses a replication interval.
///
/// # Errors
/// The text is not a valid replication interval.
pub fn parse_interval(text: &str) -> Result<Nanos, InvalidValue> {
    labels::parse_duration(REPLICATION, text)
        .ok_or_else(|| invalid!("a duration such as 1m is expected, from 1s to 24h"))
}

/// Parses the constraints for standby nodes.
///
/// # Errors
/// The text is not a valid value for the label [`NODES`].
pub fn parse_nodes(text: &str) -> Result<Vec<Constraint>, InvalidValue> {
    match text {
        ALL_NODES => Ok(Vec::new()),
        _ => constraint::parse_list(text),
    }
}

/// Whether the node meets the constraints in `text`, a value of the label [`NODES`]. No node meets invalid
/// constraints.
pub fn allows(text: &str, node: &Node) -> bool {
    parse_nodes(text).is_ok_and(|constraints| constraint::all_met(&constraints, node))
}

/// The swarm's value of the label [`NODES`].
pub fn default_nodes(state: &ClusterState) -> &str {
    let label = state
        .cluster
        .as_ref()
        .and_then(|cluster| cluster.spec.labels.get(NODES));
    label.map_or(ALL_NODES, String::as_str)
}

/// Returns the service's own replication interval, if it has one.
pub fn interval(spec: &ServiceSpec) -> Option<Nanos> {
    labels::duration(&spec.labels, REPLICATION)
}

pub fn max_pause(spec: &ServiceSpec) -> Option<Nanos> {
    labels::duration(&spec.labels, MAX_PAUSE)
}

pub fn failover_timeout(spec: &ServiceSpec) -> Option<Nanos> {
    labels::duration(&spec.labels, FAILOVER)
}

/// Whether the label [`REPLICATION`] enables replication.
pub fn is_enabled(spec: &ServiceSpec) -> bool {
    get(spec, REPLICATION) == ON || interval(spec).is_some()
}

/// Checks that the replication and failover labels are consistent.
///
/// # Errors
/// The labels contradict each other.
pub fn check(spec: &ServiceSpec) -> Result<(), InvalidValue> {
    if failover_timeout(spec).is_some() && get(spec, REPLICATION) == OFF {
        let text = get(spec, FAILOVER);
        return Err(invalid!(
            "label {FAILOVER}={text}: failover needs a standby, and the label {REPLICATION} is {OFF}"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failover_requires_replication() {
        let mut spec = ServiceSpec::default();
        spec.labels.insert(FAILOVER.into(), "5m".into());
        assert!(check(&spec).is_ok());
        spec.labels.insert(REPLICATION.into(), OFF.into());
        assert!(check(&spec).is_err());
    }
}
