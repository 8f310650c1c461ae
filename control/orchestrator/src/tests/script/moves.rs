//! The script commands for moves of volumes. A move's id is a name that the script chooses.

use skep_model::*;

use super::super::world::*;
use crate::volume::moves::{VolumeUsers, assignments};

/// Returns the change for a `move` command, or the reason why the API would refuse it.
pub fn change(world: &World, words: &[&str]) -> Result<Change, String> {
    let state = &world.state;
    match words {
        ["start", id, volume, from, to] => start(world, id, volume, from, to),
        ["cancel", id] => Ok(Change::CancelMove(CancelMove { id: (*id).into() })),
        ["report", id, node_id, word] => {
            let of = &state.volume_moves[*id];
            let mut status = if of.from == *node_id {
                &of.source
            } else {
                &of.target
            }
            .clone();
            match *word {
                "ready" => status.is_ready = true,
                "complete" => status.is_complete = true,
                "done" => status.is_done = true,
                error => status.error = error.replace('_', " "),
            }
            let id = id.to_string();
            let node_id = node_id.to_string();
            Ok(Change::ReportMove(ReportMove {
                id: id.into(),
                node_id: node_id.into(),
                status,
            }))
        }
        _ => panic!("unknown command: move {words:?}"),
    }
}

/// Checks a move as the API does.
pub fn start(world: &World, id: &str, volume: &str, from: &str, to: &str) -> Result<Change, String> {
    let source = NodeId::from(from);
    let group = VolumeUsers::on_node(&world.state, &source).group(&[volume.to_string()]);
    if let Some(reason) = group
        .failed_precondition()
        .or_else(|| group.unschedulable_reason(&world.state.nodes[to], &[]))
    {
        return Err(reason);
    }
    let moves = vec![VolumeMove {
        id: id.into(),
        services: group.services().into_iter().map(str::to_string).collect(),
        volumes: group.volumes.iter().cloned().collect(),
        from: from.into(),
        to: to.into(),
        ..VolumeMove::default()
    }];
    Ok(Change::StartMoves(StartMoves { moves }))
}

/// One line for the newest state of each move, with the nodes that are assigned the move.
pub fn show(world: &World) -> String {
    let state = &world.state;
    let line = |of: &VolumeMove| {
        let nodes = state.nodes.keys().map(NodeId::as_str);
        let reported: Vec<&str> = nodes
            .filter(|node| {
                assignments(state, &(*node).into())
                    .iter()
                    .any(|item| item.id == of.id)
            })
            .collect();
        let volumes = of.volumes.join(",");
        let services = of.services.join(",");
        let line = format!(
            "{} {volumes} of [{services}] {} -> {}: {}, told [{}] {}",
            of.id,
            of.from,
            of.to,
            of.phase().as_str(),
            reported.join(","),
            of.error
        );
        format!("{}\n", line.trim_end())
    };
    state.volume_moves.values().map(|of| line(of)).collect()
}
