//! The swarm's feature level is the version of the rules by which managers apply changes. This module decides
//! which changes need a newer level, which nodes are too old to join, and when the level rises without
//! `skep upgrade finish`.
//!
//! All managers must apply the log by the same rules, whichever Skep version they run. So a new level is
//! needed whenever `apply` refuses, allocates or stores something differently. A new version follows the old
//! rules until the swarm's level rises.
//!
//! Once every node supports the next level, [`RaiseLevel`] raises the level. This happens at the operator's
//! command, or else after a week. Until the level rises, every node can go back to the previous version.

use skep_model::feature_level::{KEPT_TASKS, TEST_ONLY};
use skep_model::*;

use crate::errors::failed_precondition;
use crate::state::{ClusterState, node_name};

/// A network name that only the level [`TEST_ONLY`] allows. This is that level's only feature.
pub const TEST_ONLY_NETWORK: &str = "skep-test-only-feature";
/// The level rises automatically once all nodes have supported the next level for this long.
pub const AUTO_RAISE_DELAY: Nanos = 7 * 24 * 3600 * SECOND;

/// Returns the feature level that a change needs: the level that introduced the command or its fields. The
/// match has no wildcard, so that each new command must name its level.
fn required_level(change: &Change) -> u32 {
    match change {
        Change::CreateNetwork(c) if c.spec.name == TEST_ONLY_NETWORK => TEST_ONLY,
        Change::ReportNode(c) if c.kept_tasks.is_some() => KEPT_TASKS,
        Change::InitCluster(_)
        | Change::UpdateCluster(_)
        | Change::CreateNode(_)
        | Change::UpdateNode(_)
        | Change::ReportNode(_)
        | Change::RemoveNode(_)
        | Change::CreateService(_)
        | Change::UpdateService(_)
        | Change::RunService(_)
        | Change::ImportService(_)
        | Change::RemoveService(_)
        | Change::CreateNetwork(_)
        | Change::RemoveNetwork(_)
        | Change::IsolateNetwork(_)
        | Change::MakeAttachable(_)
        | Change::PlanTasks(_)
        | Change::ReportTasks(_)
        | Change::CreateAttachment(_)
        | Change::UpdateAttachment(_)
        | Change::CreateFloatingIp(_)
        | Change::RemoveFloatingIp(_)
        | Change::RankFloatingIps(_)
        | Change::MoveFloatingIp(_)
        | Change::UpdateFloatingIp(_)
        | Change::RaiseLevel(_)
        | Change::ForceNewCluster(_)
        | Change::FinishRootRotation(_)
        | Change::CreateSecretOrConfig(_)
        | Change::UpdateSecretOrConfig(_)
        | Change::UpdateContent(_)
        | Change::ExpireContents(_)
        | Change::RemoveSecretOrConfig(_)
        | Change::CreateJoinToken(_)
        | Change::RemoveJoinToken(_)
        | Change::RotateProbeKey(_)
        | Change::UpdateDenyList(_)
        | Change::UpdateSilence(_)
        | Change::StartMoves(_)
        | Change::CancelMove(_)
        | Change::ReportMove(_)
        | Change::ForgetVolume(_)
        | Change::SetBackupRepository(_)
        | Change::SetBackupPassword(_)
        | Change::StartVolumeJob(_)
        | Change::CancelVolumeJob(_)
        | Change::ReportVolumeJob(_)
        | Change::SetReplicationInterval(_)
        | Change::PlanReplication(_)
        | Change::ReportReplication(_)
        | Change::ReportLease(_)
        | Change::ReportVolumes(_)
        | Change::ChooseVolume(_)
        | Change::ImportVolumes(_) => 1,
    }
}

/// Checks that the swarm's feature level allows the change.
///
/// # Errors
/// The change needs a higher level than the swarm has.
pub fn check(state: &ClusterState, change: &Change) -> Result<(), Rejection> {
    let needed = required_level(change);
    let level = state.level();
    // A swarm has no level until it is initialized, so the change that initializes it is always allowed.
    if needed <= level || state.cluster.is_none() {
        return Ok(());
    }
    Err(failed_precondition(format!(
        "the change needs feature level {needed}, and the swarm is at level {level}: install the new version on every node, then run 'skep upgrade finish'"
    )))
}

/// Checks that a node's version is new enough for the swarm. `max_level` is the highest level that the node
/// supports.
///
/// # Errors
/// The node's version is too old. The error says what to do.
pub fn check_node_version(state: &ClusterState, max_level: u32) -> Result<(), Rejection> {
    let level = state.level();
    if max_level >= level {
        return Ok(());
    }
    Err(failed_precondition(format!(
        "the swarm is at feature level {level}, which this node's version of Skep does not support: install a newer version on it"
    )))
}

pub fn outdated_nodes(state: &ClusterState, level: u32) -> Vec<&str> {
    let behind = state.nodes.values().filter(|node| node.max_level < level);
    behind.map(|node| node_name(node)).collect()
}

/// The newest level that every node supports.
pub fn common_level(state: &ClusterState) -> u32 {
    let levels = state.nodes.values().map(|node| node.max_level);
    levels.min().unwrap_or(0)
}

/// The time at which the level will rise automatically. `None` while some node does not support the next
/// level.
pub fn auto_raise_at(state: &ClusterState) -> Option<Timestamp> {
    let since = state.cluster.as_ref()?.next_level_since?;
    Some(since + AUTO_RAISE_DELAY)
}
