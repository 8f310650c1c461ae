//! Builds the proposal that `skep volume move` shows before it asks for confirmation: what moves where, how
//! large it is, and what has to stay. Chooses the targets for `--from`. Also builds the rows of
//! `skep volume job ls`. The rules are in `control/orchestrator/src/volume/moves.rs`.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::api::moves::{MoveRow, Proposal, ProposedMove, RetainedVolume, SkippedMove};
use skep_model::volume_inventory::{Inventory, is_anonymous};
use skep_model::{MovePhase, Node, NodeId, NodeState, StringEnum, TaskState, VolumeMove};
use skep_orchestrator::state::{ClusterState, node_name, should_run};
use skep_orchestrator::volume::moves::{MoveGroup, VolumeUsers};
use skep_orchestrator::volume_data::local_volumes;

/// A node to which volumes could be moved.
pub struct Target<'a> {
    pub node: &'a Node,
    pub inventory: Inventory,
}

impl Target<'_> {
    fn has_data_in(&self, volume: &str) -> bool {
        self.inventory
            .volumes
            .get(volume)
            .is_some_and(|volume_info| !volume_info.is_empty)
    }
}

/// The user's selection of volumes and target.
pub struct MoveSelection<'a> {
    /// The volumes that the user selected. The other volumes of their [`MoveGroup`] move with them.
    pub seeds: &'a [String],
    /// The id of the target, if the user chose one.
    pub to: Option<&'a str>,
    /// Whether the user named the volume explicitly.
    pub is_named: bool,
}

/// Why the volume cannot move to any node. `inventory` is what the volume's node reported.
pub fn failed_precondition(users: &VolumeUsers, inventory: &Inventory, volume: &str) -> Option<String> {
    let group = users.group(&[volume.to_string()]);
    let check_inventory = |volume: &String| match inventory.volumes.get(volume) {
        Some(info) => info
            .failed_precondition
            .as_ref()
            .map(|reason| format!("{volume} {reason}")),
        None => Some(format!("{volume} does not exist on the node")),
    };
    match is_anonymous(volume) {
        true => Some("an anonymous volume belongs to one container".to_string()),
        false => group
            .failed_precondition()
            .or_else(|| group.volumes.iter().find_map(check_inventory)),
    }
}

/// Returns the volumes that `skep volume move --from` moves: those that tasks use, and all other named
/// volumes with data. Leaves out the volumes in which earlier moves have kept old data.
pub fn all_volumes(users: &VolumeUsers, inventory: &Inventory) -> Vec<String> {
    let info = inventory.volumes.iter();
    let unused = info.filter(|(name, info)| !is_anonymous(name) && !info.is_empty && !info.is_retained);
    let mut all = users.volumes();
    all.extend(unused.map(|(name, _)| name.as_str()));
    all.into_iter().map(str::to_string).collect()
}

/// Finds a target node for each group of volumes. Chooses the node with the most free space.
pub fn propose(
    users: &VolumeUsers,
    from: &Node,
    inventory: &Inventory,
    selection: &MoveSelection,
    mut targets: Vec<Target>,
) -> Proposal {
    let mut proposal = Proposal {
        from: node_name(from).to_string(),
        from_id: from.id.clone(),
        ..Proposal::default()
    };
    let mut placed: Vec<(MoveGroup, NodeId)> = Vec::new();
    let mut seen: BTreeSet<String> = BTreeSet::new();
    for seed in selection.seeds {
        if seen.contains(seed) {
            continue;
        }
        let group = users.group(std::slice::from_ref(seed));
        seen.extend(group.volumes.iter().cloned());
        let is_unused_and_implicit = !selection.is_named && !users.volumes().contains(seed.as_str());
        let name_collision = targets
            .iter()
            .find(|target| is_unused_and_implicit && target.has_data_in(seed));
        let collision_reason = name_collision.map(|other| {
            let other = node_name(other.node);
            format!("no task uses it, and {other} has a volume of the same name. If this is the one that counts, move it by its name")
        });
        let chosen = match failed_precondition(users, inventory, seed).or(collision_reason) {
            Some(reason) => Err(reason),
            None => choose_target(&group, inventory, selection, &placed, &mut targets),
        };
        match chosen {
            Ok(proposed) => {
                placed.push((group, proposed.to_id.clone()));
                proposal.moves.push(proposed);
            }
            Err(reason) => proposal.skipped.push(SkippedMove {
                volumes: group.volumes.into_iter().collect(),
                reason,
            }),
        }
    }
    proposal
}

fn choose_target(
    group: &MoveGroup,
    inventory: &Inventory,
    selection: &MoveSelection,
    placed: &[(MoveGroup, NodeId)],
    targets: &mut [Target],
) -> Result<ProposedMove, String> {
    // Send all volumes that no service uses to the same target. They may belong to one stack that will be
    // deployed again.
    let idle = placed.iter().find(|(other, _)| other.services().is_empty());
    let idle = idle
        .filter(|_| group.services().is_empty())
        .map(|(_, to)| to.as_str());
    let mut reasons = Vec::new();
    let mut fitting = Vec::new();
    for target in targets
        .iter_mut()
        .filter(|target| selection.to.or(idle).is_none_or(|to| to == target.node.id))
    {
        let earlier = placed.iter().filter(|(_, to)| *to == target.node.id);
        let earlier: Vec<&MoveGroup> = earlier.map(|(other, _)| other).collect();
        let taken = group
            .volumes
            .iter()
            .find(|volume| selection.to.is_none() && target.has_data_in(volume));
        let taken = taken.map(|volume| {
            format!(
                "{} has other data in {volume}: choose that node with --to",
                node_name(target.node)
            )
        });
        let unschedulable_reason = group.unschedulable_reason(target.node, &earlier).or(taken);
        match unschedulable_reason.map_or_else(|| space_after(group, inventory, target), Err) {
            Ok(after) => fitting.push((after, target)),
            Err(reason) => reasons.push(reason),
        }
    }
    let min_free = |after: &BTreeMap<u64, u64>| after.values().min().copied().unwrap_or(0);
    let Some((after, target)) = fitting.into_iter().max_by_key(|(after, _)| min_free(after)) else {
        return Err(if reasons.is_empty() {
            "there is no other node".to_string()
        } else {
            reasons.join("; ")
        });
    };
    let free_after = min_free(&after);
    target.inventory.free.extend(after);
    let has_data = |volume: &&String| target.has_data_in(volume);
    Ok(ProposedMove {
        volumes: group.volumes.iter().cloned().collect(),
        to: node_name(target.node).to_string(),
        to_id: target.node.id.clone(),
        bytes: group
            .volumes
            .iter()
            .map(|volume| inventory.volumes.get(volume)?.bytes)
            .sum(),
        free_after,
        stopping: group.running_services().into_iter().map(str::to_string).collect(),
        replaced: group.volumes.iter().filter(has_data).cloned().collect(),
    })
}

/// Returns the bytes that would be free after the move, for each disk of the target that receives one of the
/// group's volumes.
fn space_after(
    group: &MoveGroup,
    inventory: &Inventory,
    target: &Target,
) -> Result<BTreeMap<u64, u64>, String> {
    let name = node_name(target.node);
    let mut after = BTreeMap::new();
    for volume in &group.volumes {
        if let Some(reason) = target
            .inventory
            .volumes
            .get(volume)
            .and_then(|info| info.failed_precondition.as_ref())
        {
            return Err(format!("on {name}, {volume} {reason}"));
        }
        let disk = target.inventory.disks.get(volume);
        let disk =
            *disk.ok_or_else(|| format!("{name} cannot determine how much space it has for {volume}"))?;
        let free = after
            .entry(disk)
            .or_insert(target.inventory.free.get(&disk).copied().unwrap_or(0));
        let bytes = inventory
            .volumes
            .get(volume)
            .and_then(|info| info.bytes)
            .unwrap_or(0);
        let needs = bytes.div_ceil(1 << 20);
        let has = *free >> 20;
        let no_space_error = || {
            format!(
                "{name} has too little disk space: {volume} needs {needs} MiB, and {has} MiB are available"
            )
        };
        *free = free.checked_sub(bytes).ok_or_else(no_space_error)?;
    }
    Ok(after)
}

/// All moves, oldest first.
pub fn rows(state: &ClusterState) -> Vec<MoveRow> {
    let mut all: Vec<&VolumeMove> = state
        .volume_moves
        .values()
        .map(|volume_move| &**volume_move)
        .collect();
    all.sort_by_key(|volume_move| (volume_move.meta.created_at, &volume_move.volumes));
    all.into_iter()
        .map(|volume_move| row(state, volume_move))
        .collect()
}

fn row(state: &ClusterState, volume_move: &VolumeMove) -> MoveRow {
    let from = state.name_of_node(&volume_move.from);
    let to = state.name_of_node(&volume_move.to);
    let retained = [(from, &volume_move.source), (to, &volume_move.target)].into_iter();
    let retained = retained.flat_map(|(node, side)| {
        side.retained.iter().map(move |name| RetainedVolume {
            name: name.clone(),
            node: node.to_string(),
        })
    });
    let waits_for = waits_for(state, volume_move);

    MoveRow {
        id: volume_move.id.clone(),
        volumes: volume_move.volumes.clone(),
        services: volume_move.services.clone(),
        from: from.to_string(),
        to: to.to_string(),
        phase: volume_move.phase(),
        is_failover: volume_move.recovery_point.is_some(),
        error: volume_move.error.clone(),
        is_finished: volume_move.phase().is_decided() && waits_for.is_empty(),
        waits_for,
        retained: retained.collect(),
        pass: volume_move.source.pass,
        total_bytes: volume_move.source.total_bytes,
        done_bytes: volume_move.source.done_bytes,
        sent_bytes: volume_move.source.sent_bytes,
        is_relayed: volume_move.source.is_relayed,
        pause_ms: match (volume_move.stopped_at, volume_move.decided_at) {
            (Some(stopped_at), Some(decided_at)) => (decided_at - stopped_at) / 1_000_000,
            _ => 0,
        },
        starting: starting_tasks(state, volume_move),
    }
}

fn waits_for(state: &ClusterState, volume_move: &VolumeMove) -> Vec<String> {
    match volume_move.phase() {
        MovePhase::Copying if !volume_move.target.is_ready => {
            vec![format!(
                "{} to get ready and pull the images",
                state.name_of_node(&volume_move.to)
            )]
        }
        MovePhase::Copying if volume_move.source.is_ready => {
            let jobs =
                local_volumes::move_users(state, volume_move).filter(|task| task.job_iteration.is_some());
            jobs.map(|task| format!("job {} to end", task.service.name))
                .collect()
        }
        MovePhase::Moved | MovePhase::Failed => {
            let sides = [
                (&volume_move.from, &volume_move.source),
                (&volume_move.to, &volume_move.target),
            ]
            .into_iter();
            let open =
                sides.filter_map(|(id, side)| Some((state.nodes.get(id).filter(|_| !side.is_done)?, side)));
            let text = open.map(
                |(node, side)| match (node_name(node), node.state(), side.error.as_str()) {
                    (name, NodeState::Down, _) => format!("{name} to come back and clean up"),
                    (name, _, "") => format!("{name} to clean up"),
                    (name, _, error) => format!("{name} to clean up ({error})"),
                },
            );
            text.collect()
        }
        _ => Vec::new(),
    }
}

fn starting_tasks(state: &ClusterState, volume_move: &VolumeMove) -> Vec<String> {
    let node_id = match volume_move.phase() {
        MovePhase::Moved => &volume_move.to,
        MovePhase::Failed => &volume_move.from,
        _ => return Vec::new(),
    };
    let tasks = state.tasks.values().filter(|task| {
        let is_starting =
            should_run(task) && task.job_iteration.is_none() && task.status.state() != TaskState::Running;
        is_starting && task.volume_node == *node_id && local_volumes::uses(state, task, &volume_move.volumes)
    });
    let text = tasks.map(|task| {
        let task_state = task.status.state().as_str();
        let err = &task.status.err;
        format!("{}.{}: {task_state} {err}", task.service.name, task.slot)
            .trim_end()
            .to_string()
    });
    text.collect()
}

#[cfg(test)]
mod tests {
    use skep_model::volume_inventory::InventoryVolume;

    use super::*;

    /// A node with one disk. Each volume has the given size.
    fn inventory(free: u64, volumes: &[(&str, u64)]) -> Inventory {
        let held = |bytes| InventoryVolume {
            bytes: Some(bytes),
            ..InventoryVolume::default()
        };
        Inventory {
            volumes: volumes
                .iter()
                .map(|(name, bytes)| (name.to_string(), held(*bytes)))
                .collect(),
            disks: ["a", "b", "c"].map(|name| (name.to_string(), 1)).into(),
            free: [(1, free)].into(),
        }
    }

    /// Where the unused volumes go, or why they stay.
    fn outcome(seeds: &[&str], to: Option<&str>, is_named: bool) -> Vec<String> {
        let node = |id: &str| Node {
            id: id.into(),
            ..Node::default()
        };
        let from = node("n1");
        let small = node("n2");
        let large = node("n3");
        let mut state = ClusterState::default();
        state
            .nodes
            .extend([&from, &small, &large].map(|node| (node.id.clone(), node.clone().into())));
        let targets = vec![
            Target {
                node: &small,
                inventory: inventory(7, &[]),
            },
            Target {
                node: &large,
                inventory: inventory(10, &[("c", 1)]),
            },
        ];
        let seeds: Vec<String> = seeds.iter().map(|seed| seed.to_string()).collect();
        let selection = MoveSelection {
            seeds: &seeds,
            to,
            is_named,
        };
        let own = inventory(0, &[("a", 6), ("b", 6), ("c", 1)]);
        let proposal = propose(
            &VolumeUsers::on_node(&state, &"n1".into()),
            &from,
            &own,
            &selection,
            targets,
        );
        let moves = proposal.moves.into_iter().map(|one| one.to);
        moves
            .chain(proposal.skipped.into_iter().map(|staying| staying.reason))
            .collect()
    }

    #[test]
    fn space_is_counted_across_moves_and_unused_volumes_stay_together() {
        let outcome = outcome(&["a", "b"], None, false);
        assert!(
            outcome[0] == "n3" && outcome[1].starts_with("n3 has too little disk space: b needs"),
            "{outcome:?}"
        );
    }

    #[test]
    fn replacing_same_name_volume_needs_user_consent() {
        assert!(outcome(&["c"], Some("n2"), false)[0].contains("n3 has a volume of the same name"));
        assert_eq!(outcome(&["c"], None, true), ["n2"]);
        assert_eq!(outcome(&["c"], Some("n3"), true), ["n3"]);
    }
}
