//! Decides whether a copy can take over from a node that is down, and builds the move that does it. `core/plan/moves.rs` takes that
//! move from the phase `Sending` on: the holder unpacks the copy, the tasks start there, and the source sets its newer data aside
//! when it comes back.

use crate::core::moves::Users;
use crate::core::state::{ClusterState, node_name};
use crate::model::*;

/// The whole copies of these volumes on the node, newest first.
pub fn whole_copies<'a>(state: &'a ClusterState, node_id: &str, volumes: &[String]) -> Vec<&'a VolumeCopy> {
    let all = state.volume_copies.values().map(|copy| &**copy);
    let mut copies: Vec<_> = all
        .filter(|copy| copy.is_whole() && copy.covers(node_id, volumes))
        .collect();
    copies.sort_by_key(|copy| std::cmp::Reverse(copy.holder.at));
    copies
}

/// Tells users how to go on while a node with data is down.
pub fn way_out(state: &ClusterState, node_id: &str) -> String {
    let name = state.name_of_node(node_id);
    let mut copies = state.volume_copies.values();
    if copies.any(|copy| copy.from == node_id && copy.is_whole()) {
        format!(
            "start {name} again; or, if it stays off, go on with the copy: skep volume failover --from {name}"
        )
    } else {
        let data = match state.backup_target {
            Some(_) => "the newest backups",
            None => "empty volumes",
        };
        format!("start {name} again; or, if it is lost for good, go on with {data}: docker node rm {name}")
    }
}

/// The fail-over of these volumes and of those that belong to them. The move has no id yet.
///
/// # Errors
/// Why no copy can take over now. The text is for users.
pub fn propose(state: &ClusterState, node_id: &str, volumes: &[String]) -> Result<VolumeMove, String> {
    if state.may_run(node_id) {
        let name = state.name_of_node(node_id);
        return Err(format!(
            "{name} is not down, so 'skep volume move' can move the data without a loss"
        ));
    }
    let users = Users::on(state, node_id);
    let with = |copy: &VolumeCopy| {
        let group = users.group(&[volumes, &copy.volumes].concat());
        if let Some(missing) = group.volumes.iter().find(|volume| !copy.volumes.contains(volume)) {
            return Err(format!("the copy lacks {missing}, which the same tasks use"));
        }
        let holder = state
            .nodes
            .get(&copy.to)
            .ok_or("the node with the copy was removed")?;
        if holder.state() == NodeState::Down {
            return Err(format!("{} has the copy, and is down too", node_name(holder)));
        }
        if let Some(reason) = group.obstacle().or_else(|| group.misfit(holder, &[])) {
            return Err(reason);
        }
        Ok(VolumeMove {
            volumes: copy.volumes.clone(),
            from: copy.from.clone(),
            to: copy.to.clone(),
            services: group.services().into_iter().map(str::to_string).collect(),
            copy: Some(CopyInstant {
                copy_id: copy.id.clone(),
                at: copy.holder.at,
            }),
            ..VolumeMove::default()
        })
    };
    let mut results = whole_copies(state, node_id, volumes).into_iter().map(with);
    let newest = results
        .next()
        .unwrap_or_else(|| Err("there is no copy".to_string()));
    newest.or_else(|reason| results.find_map(Result::ok).ok_or(reason))
}

/// The fail-over of one of these volumes from the node that is not decided yet.
pub fn under_way<'a>(state: &'a ClusterState, node_id: &str, volumes: &[String]) -> Option<&'a VolumeMove> {
    of_volumes(state, node_id, volumes).find(|of| !of.phase().is_decided())
}

/// All fail-overs of one of these volumes from the node.
pub fn of_volumes<'a>(
    state: &'a ClusterState,
    node_id: &str,
    volumes: &[String],
) -> impl Iterator<Item = &'a VolumeMove> {
    let all = state.volume_moves.values().map(|of| &**of);
    all.filter(move |of| {
        of.copy.is_some() && of.from == node_id && of.volumes.iter().any(|volume| volumes.contains(volume))
    })
}

/// The names under which nodes have kept the data that a fail-over left behind, each with its fail-over.
pub fn left_behind(state: &ClusterState) -> impl Iterator<Item = (&String, &VolumeMove)> {
    let all = state.volume_moves.values().filter(|of| of.copy.is_some());
    all.flat_map(|of| of.source.kept.iter().map(move |name| (name, &**of)))
}

/// Why the node must not be removed yet. Its tasks would start elsewhere without their data, although there is a copy.
pub fn obstacle_to_removal(state: &ClusterState, node_id: &str) -> Option<String> {
    let mut copies = state.volume_copies.values();
    // A standby node that is down may only be rebooting.
    let copy = copies.find(|copy| {
        copy.from == node_id && copy.is_whole() && copy.expires_at == 0 && state.nodes.contains_key(&copy.to)
    })?;
    let name = state.name_of_node(node_id);
    let holder = state.name_of_node(&copy.to);
    let advice = if state.may_run(node_id) {
        format!("Run 'skep volume move --from {name}' first")
    } else if state.may_run(&copy.to) {
        format!("Run 'skep volume failover --from {name}' first")
    } else {
        format!("Start {holder}, and run 'skep volume failover --from {name}' first")
    };
    Some(format!(
        "node {name} has the data of {}, and {holder} has a copy. {advice}. To go on without the data, give its services the label skep.volume.copy=off",
        copy.volumes.join(", ")
    ))
}
