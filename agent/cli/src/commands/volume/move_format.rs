//! Formats the output of `skep volume move` and `skep volume job ls`, and estimates how long a move takes.

use skep_model::MovePhase;
use skep_model::api::moves::{MoveRow, Proposal, ProposedMove};
use skep_model::shell::quote;

use crate::commands::stats::format_bytes;
use crate::commands::tables::render_table;

/// The assumed transfer rate, for estimating how long a move takes. It corresponds to a network of 1 Gbit/s,
/// and disks that keep up with it.
const BYTES_PER_SECOND: u64 = 100_000_000;

fn estimate_duration(size: u64) -> String {
    match size.div_ceil(BYTES_PER_SECOND) {
        0..=10 => "a few seconds".to_string(),
        seconds @ 11..=90 => format!("about {seconds} s"),
        seconds => format!("about {} min", seconds.div_ceil(60)),
    }
}

/// Describes a proposed move of volumes, for the user to confirm.
pub fn proposal(proposal: &Proposal) -> String {
    let from = &proposal.from;
    let mut lines = Vec::new();
    for proposed in &proposal.moves {
        lines.extend(describe_move(from, proposed));
    }
    for staying in &proposal.skipped {
        lines.push(format!(
            "{} stays on {from}: {}",
            staying.volumes.join(", "),
            staying.reason
        ));
    }
    if lines.is_empty() {
        return format!("{from} has no data to move");
    }
    if !proposal.moves.is_empty() {
        let total: u64 = proposal.moves.iter().filter_map(|proposed| proposed.bytes).sum();
        let is_known = proposal.moves.iter().all(|proposed| proposed.bytes.is_some());
        lines.push(match is_known {
            true => format!("Copying {} takes {} at 1 Gbit/s.", format_bytes(total), estimate_duration(total)),
            false => "Some data has too many files to measure now, so the time and disk space needed are unknown. If a disk fills up, that move is undone.".to_string(),
        });
        lines.push(format!(
            "The old data is kept on {from} under a new name, until you remove it. If it has a standby, replication restarts and the recovery points are lost."
        ));
    }
    lines.join("\n")
}

fn describe_move(from: &str, proposed: &ProposedMove) -> Vec<String> {
    let volumes = proposed.volumes.join(", ");
    let to = &proposed.to;
    let mut lines = vec![match proposed.bytes {
        Some(size) => format!(
            "{volumes} ({}): {from} -> {to}, where {} stay free",
            format_bytes(size),
            format_bytes(proposed.free_after)
        ),
        None => format!(
            "{volumes} (size unknown): {from} -> {to}, where {} are free",
            format_bytes(proposed.free_after)
        ),
    }];
    lines.push(match proposed.stopping.is_empty() {
        true => "  No service stops.".to_string(),
        false => format!(
            "  Stops {} after the copy: for the program's own stop and start, and about 3 s more (longer if it writes to large files).",
            proposed.stopping.join(", ")
        ),
    });
    let replaced = proposed.replaced.iter();
    lines.extend(
        replaced
            .map(|volume| format!("  {to} has other data in {volume}. That data is kept under a new name.")),
    );
    lines
}

/// Describes the progress of a move of volumes.
pub fn progress(row: &MoveRow) -> String {
    let share = format!(
        "{} of {}",
        format_bytes(row.done_bytes),
        format_bytes(row.total_bytes)
    );
    let route = if row.is_relayed { ", through a manager" } else { "" };
    let mut parts = vec![match row.phase {
        MovePhase::Waiting => "waiting for its turn".to_string(),
        MovePhase::Copying if row.pass == 0 => "copying".to_string(),
        MovePhase::Copying => format!("copying, pass {}: {share}{route}", row.pass),
        MovePhase::Stopping => format!("stopping {}", row.services.join(", "))
            .trim_end()
            .to_string(),
        MovePhase::Sending if row.is_failover => format!("unpacking the standby copy on {}", row.to),
        MovePhase::Moved if row.is_failover => "failed over".to_string(),
        MovePhase::Sending => format!("sending the rest{route}"),
        MovePhase::Failed => format!("failed: {}", row.error),
        MovePhase::Moved => "moved".to_string(),
    }];
    parts.extend(row.waits_for.iter().map(|what| format!("waiting for {what}")));
    parts.extend(row.starting.iter().cloned());
    parts.join("; ")
}

/// Describes the outcome of a finished move.
pub fn outcome(row: &MoveRow) -> Vec<String> {
    let mut lines = Vec::new();
    if row.phase == MovePhase::Moved && row.is_failover {
        lines.push(format!(
            "The standby of {} on {} has taken over.",
            row.volumes.join(", "),
            row.to
        ));
    } else if row.phase == MovePhase::Moved {
        let route = if row.is_relayed { " through a manager" } else { "" };
        lines.push(format!(
            "{} moved to {}: {} sent{route}, and the last pass took {:.1} s",
            row.volumes.join(", "),
            row.to,
            format_bytes(row.sent_bytes),
            row.pause_ms as f64 / 1000.0
        ));
    }
    for retained in &row.retained {
        let node = &retained.node;
        let name = &retained.name;
        lines.push(match name.starts_with('/') {
            true => format!("  kept on {node}: the directory {name}"),
            false => format!(
                "  kept on {node}: {name} (to remove it: skep volume rm {})",
                quote(name)
            ),
        });
    }
    lines.extend(
        row.waits_for
            .iter()
            .map(|what| format!("  still waiting for {what}")),
    );
    lines
}

/// Returns the error for a finished move, or `None` if the data has moved and all tasks run.
pub fn failure(row: &MoveRow) -> Option<String> {
    let volumes = row.volumes.join(", ");
    let tasks = row.starting.join("; ");
    let not_yet = match tasks.is_empty() {
        true => String::new(),
        false => format!(" Not running yet: {tasks}"),
    };
    match row.phase {
        MovePhase::Moved if tasks.is_empty() => None,
        MovePhase::Moved => Some(format!("{volumes} has moved to {}.{not_yet}", row.to)),
        _ => Some(format!(
            "{volumes} did not move: {}. The data and its tasks stay on {}.{not_yet}",
            row.error, row.from
        )),
    }
}

/// The table of moves in `skep volume job ls`. Returns `None` if there are no rows.
pub fn moves(rows: Vec<MoveRow>) -> Option<String> {
    let rows = rows.into_iter().map(|row| {
        let retained = row
            .retained
            .iter()
            .map(|retained| format!("{}: {}", retained.node, retained.name));
        let retained = retained.collect::<Vec<_>>().join(", ");
        let state = progress(&row);
        [row.volumes.join(", "), row.from, row.to, state, retained]
    });
    render_table(&["VOLUMES", "FROM", "TO", "STATE", "RETAINED"], rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proposal_names_size_time_space_and_the_services_that_stop() {
        let one = ProposedMove {
            volumes: vec!["data".into(), "wal".into()],
            to: "n2".into(),
            bytes: Some(20 << 30),
            free_after: 5 << 30,
            stopping: vec!["db".into()],
            replaced: vec!["wal".into()],
            ..ProposedMove::default()
        };
        let shown = proposal(&Proposal {
            from: "n1".into(),
            moves: vec![one],
            ..Proposal::default()
        });
        let parts = [
            "data, wal (20.0 GiB): n1 -> n2, where 5.0 GiB stay free",
            "Stops db after the copy",
            "n2 has other data in wal",
            "takes about 4 min",
        ];
        assert!(parts.iter().all(|part| shown.contains(part)), "{shown}");
    }
}
