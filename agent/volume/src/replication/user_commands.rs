//! Handles `skep volume replication` and `skep volume failover` on a manager, and finds the standby for
//! `skep volume restore --at`.

use anyhow::{Context, anyhow, bail, ensure};
use serde::{Deserialize, Serialize};
use skep_model::id::object_id;
use skep_model::*;
use skep_orchestrator::state::{ClusterState, node_name, should_run};
use skep_orchestrator::volume::replication::failover;
use skep_orchestrator::volume::replication::policy::{self, stall_reason};
use skep_orchestrator::volume_data::local_volumes;
use skep_orchestrator::volume_data::replication_labels as labels;

#[derive(Serialize, Deserialize)]
pub struct Overview {
    /// The swarm's replication interval in seconds; 0 if replication is off.
    pub interval_s: i64,
    /// The names of the nodes that may be standbys for services without the label
    /// `skep.volume.replication-nodes`.
    pub nodes: Vec<String>,
    pub replications: Vec<ReplicationRow>,
}

#[derive(Default, Serialize, Deserialize)]
pub struct ReplicationRow {
    pub volumes: Vec<String>,
    pub from: String,
    /// The standby node; `None` if there is none.
    pub to: Option<String>,
    pub interval_s: i64,
    pub actual_interval_s: i64,
    /// The standby node's last report. The times are in nanoseconds since 1970.
    pub standby: ReplicationStatus,
    pub is_relayed: bool,
    /// The delay before an automatic failover, in seconds. `None` until the source node enforces its lease.
    pub failover_s: Option<i64>,
    /// Why there is no standby, or why the standby gets no new recovery points.
    pub problem: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub struct FailoverProposal {
    pub from_id: NodeId,
    pub from: String,
    pub volumes: Vec<String>,
    pub services: Vec<String>,
    /// The standby node's name and its recovery point, or why no standby can take over.
    pub standby: Result<(String, Timestamp), String>,
}

#[derive(Serialize, Deserialize)]
pub struct NearestRecoveryPoint {
    /// The time to restore to. The standby node uses its last recovery point at or before this time. The
    /// managers may not know of that recovery point yet.
    pub recovery_point: RecoveryPoint,
    /// The newest matching recovery point that the managers know of.
    pub known_at: Timestamp,
    pub standby: String,
    pub volumes: Vec<String>,
}

pub(crate) fn set_nodes(state: &ClusterState, text: String) -> anyhow::Result<Change> {
    labels::parse_nodes(&text).map_err(|reason| anyhow!("invalid --nodes {text}: {reason}"))?;
    let cluster = state.cluster.as_ref().context("the swarm is not initialized")?;
    let mut spec = cluster.spec.clone();
    spec.labels.insert(labels::NODES.to_string(), text);
    Ok(Change::UpdateCluster(UpdateCluster {
        version: cluster.meta.version,
        spec: Some(spec),
        ..UpdateCluster::default()
    }))
}

pub(crate) fn list(state: &ClusterState) -> Overview {
    let groups = policy::all_groups(state);
    let row = |replication: &VolumeReplication| {
        let group = groups
            .iter()
            .find(|group| replication.covers(group.node_id, &group.volumes));
        let reason = match group.map(|group| &group.settings) {
            _ if !replication.removed_volumes.is_empty() => Some(format!(
                "{} was removed, so the standby copy is kept for a day",
                replication.removed_volumes.join(", ")
            )),
            _ if replication.is_forbidden => Some(format!(
                "{} no longer allows this node, so the standby copy is removed within a day",
                labels::NODES
            )),
            Some(Ok(_)) if replication.expires_at.is_some() => {
                Some("another standby replaces it, so it is kept for a day".to_string())
            }
            Some(Ok(_)) => None,
            Some(Err(left_out)) => Some(left_out.reason.clone()),
            None => Some("no task uses it, so it is kept for a day".to_string()),
        };
        let lease = group
            .and_then(|group| group.lease(state))
            .filter(|lease| lease.is_armed);
        let is_down = (!state.may_run(&replication.from))
            .then(|| format!("{} is down", state.name_of_node(&replication.from)));
        ReplicationRow {
            volumes: replication.volumes.clone(),
            from: state.name_of_node(&replication.from).to_string(),
            to: Some(state.name_of_node(&replication.to).to_string()),
            interval_s: replication.interval / SECOND,
            actual_interval_s: replication.actual_interval / SECOND,
            standby: replication.standby.clone(),
            is_relayed: replication.source.is_relayed,
            failover_s: lease.map(|lease| lease.terms.after / SECOND),
            problem: is_down.or(reason).or_else(|| stall_reason(state, replication)),
        }
    };
    let mut rows: Vec<ReplicationRow> = state
        .volume_replications
        .values()
        .map(|replication| row(replication))
        .collect();
    rows.extend(
        groups
            .iter()
            .filter(|group| group.replications(state).is_empty())
            .map(|group| ReplicationRow {
                volumes: group.volumes.clone(),
                from: state.name_of_node(group.node_id).to_string(),
                problem: Some(group.no_standby_reason()),
                ..ReplicationRow::default()
            }),
    );
    rows.sort_by(|a, b| (&a.volumes, &a.from).cmp(&(&b.volumes, &b.from)));
    let allowed = state
        .nodes
        .values()
        .filter(|node| labels::allows(labels::default_nodes(state), node));
    let mut nodes: Vec<String> = allowed.map(|node| node_name(node).to_string()).collect();
    nodes.sort();
    Overview {
        interval_s: state.replication_interval / SECOND,
        nodes,
        replications: rows,
    }
}

pub(crate) fn propose_failover(
    state: &ClusterState,
    volume: Option<String>,
    from: Option<&str>,
) -> anyhow::Result<Vec<FailoverProposal>> {
    let is_requested = |node: &&Node| from.is_none_or(|from| node.id == from || node_name(node) == from);
    let nodes: Vec<&Node> = state
        .nodes
        .values()
        .map(|node| &**node)
        .filter(is_requested)
        .collect();
    ensure!(!nodes.is_empty(), "node {} not found", from.unwrap_or_default());
    let mut groups: Vec<(&Node, Vec<String>)> = Vec::new();
    for node in nodes {
        let replications = state
            .volume_replications
            .values()
            .filter(|replication| replication.from == node.id);
        let used = policy::groups_on_node(state, &node.id)
            .into_iter()
            .map(|group| group.volumes);
        for volumes in used.chain(replications.map(|replication| replication.volumes.clone())) {
            let is_new = !groups.iter().any(|(owner, group_volumes)| {
                owner.id == node.id && group_volumes.iter().any(|one| volumes.contains(one))
            });
            if is_new && volume.as_ref().is_none_or(|volume| volumes.contains(volume)) {
                groups.push((node, volumes));
            }
        }
    }
    let is_gone = |(node, volumes): &(&Node, Vec<String>)| !failover::has_source(state, &node.id, volumes);
    if groups.iter().any(is_gone) {
        groups.retain(is_gone);
    }
    match (groups.as_slice(), &volume) {
        ([], Some(volume)) => bail!("no task uses {volume}, and it has no standby"),
        ([], None) => bail!("no task has data on that node"),
        ([_, _, ..], Some(volume)) => {
            bail!("{volume} is on several nodes, each with data of its own: choose one with --from")
        }
        _ => {}
    }
    // Some services will not start again after the failover, such as one whose task has ended and whose
    // restart policy is `none`.
    let will_start = |name: &str| {
        state
            .tasks
            .values()
            .any(|task| task.service.name == name && should_run(task))
    };
    let proposed = |(node, volumes): (&Node, Vec<String>)| {
        let owner = failover::propose(state, &node.id, &volumes).map_err(|refused| refused.message);
        FailoverProposal {
            from_id: node.id.clone(),
            from: node_name(node).to_string(),
            volumes: owner.as_ref().map_or(volumes, |owner| owner.volumes.clone()),
            services: owner
                .iter()
                .flat_map(|owner| &owner.services)
                .filter(|name| will_start(name))
                .cloned()
                .collect(),
            standby: owner.map(|owner| {
                (
                    state.name_of_node(&owner.to).to_string(),
                    owner.recovery_point.unwrap_or_default().at,
                )
            }),
        }
    };
    Ok(groups.into_iter().map(proposed).collect())
}

/// Checks a failover proposal again and returns its move. The user may have taken a while to confirm the
/// proposal.
pub(crate) fn confirm_failover(
    state: &ClusterState,
    confirmed: &FailoverProposal,
) -> anyhow::Result<VolumeMove> {
    let planned = failover::propose(state, &confirmed.from_id, &confirmed.volumes)?;
    let (_, at) = confirmed.standby.as_ref().ok().context("there is no standby")?;
    let is_same = planned.volumes == confirmed.volumes
        && planned
            .recovery_point
            .as_ref()
            .is_some_and(|replication| replication.at >= *at);
    ensure!(is_same, "the standbys have changed: run the command again");
    Ok(VolumeMove {
        id: object_id(rand::random()).into(),
        ..planned
    })
}

pub(crate) fn nearest_recovery_point(
    state: &ClusterState,
    node_id: &NodeId,
    volume: String,
    at: Timestamp,
) -> Option<NearestRecoveryPoint> {
    let saved_at = local_volumes::record(state, node_id, &volume).and_then(VolumeRecord::last_backup_at);
    let mut standbys = failover::complete_standbys(state, node_id, &[volume]).into_iter();
    standbys.find_map(|replication| {
        let found = *replication
            .recovery_points
            .iter()
            .rfind(|recovery_point| **recovery_point <= at)?;
        let newest_at = replication.newest_at()?;
        let is_nearest = at <= newest_at || saved_at.is_none_or(|at| at <= newest_at);
        (is_nearest && state.may_run(&replication.to)).then(|| NearestRecoveryPoint {
            recovery_point: RecoveryPoint {
                replication_id: replication.id.clone(),
                // The time must not be earlier than the recovery point `found`. `found` can be later than
                // `newest_at`: it comes from the source's clock, while the managers cap `newest_at` at their
                // own clock.
                at: at.min(newest_at).max(found),
            },
            known_at: found,
            standby: state.name_of_node(&replication.to).to_string(),
            volumes: replication.volumes.clone(),
        })
    })
}
