//! `skep volume move`. Shows what a move will do, asks for confirmation, and then
//! follows its progress. The managers drive the move, so it continues when this command exits.

use std::time::Duration;

use anyhow::{bail, ensure};
use serde::de::IgnoredAny;
use skep_client::prompt::confirm;
use skep_host::{say, say_error};
use skep_model::api::moves::{MoveRequest, MoveRow, Proposal};
use skep_model::{MoveId, MovePhase};
use tokio::time::{Instant, sleep};

use super::move_format;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Progress within a phase is shown at most this often.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// How long the command waits for an unresponsive manager, and for tasks to start after a move.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, clap::Args)]
pub struct MoveOptions {
    /// The name of a volume, or a directory listed in the label skep.volume.bind-mounts. Without it,
    /// everything on --from moves
    #[arg(required_unless_present = "from")]
    pub volume: Option<String>,
    /// The node that gets the data [default: the suitable node with the most free disk space]
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// The node that has the data; needed for a volume if several nodes have one of that name
    #[arg(long, value_name = "NODE")]
    from: Option<String>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Start the move, and do not wait for it
    #[arg(short, long)]
    detach: bool,
}

pub async fn start(options: MoveOptions) -> anyhow::Result<()> {
    let MoveOptions {
        volume,
        to,
        from,
        yes,
        detach,
    } = options;
    let is_single_volume = volume.is_some();
    say_error!("measuring the data");
    let proposal: Proposal =
        skep_client::post_to_nodes("/skep/moves/proposal", &MoveRequest { volume, from, to }).await?;
    if let (true, Some(staying)) = (is_single_volume, proposal.skipped.first()) {
        bail!("{} cannot move: {}", staying.volumes.join(", "), staying.reason);
    }
    say!("{}", move_format::proposal(&proposal));
    if !proposal.moves.is_empty() {
        confirm(yes, "Move the data?")?;
        let ids: Vec<MoveId> = skep_client::post("/skep/moves", &proposal).await?;
        watch(&ids, detach).await?;
    }
    ensure!(
        proposal.skipped.is_empty(),
        "some data stays on {}: see above",
        proposal.from
    );
    Ok(())
}

/// Follows moves that have just begun, unless the user does not want to wait.
pub async fn watch(ids: &[MoveId], detach: bool) -> anyhow::Result<()> {
    let hint = "'skep volume job ls' shows its progress, and 'skep volume job cancel' ends it.";
    if detach {
        say!("The move has started. {hint}");
        return Ok(());
    }
    tokio::select! {
        followed = follow_all(ids) => followed,
        Ok(()) = tokio::signal::ctrl_c() => bail!("the move continues without this command. {hint}"),
    }
}

pub async fn fetch_all() -> anyhow::Result<Vec<MoveRow>> {
    skep_client::get("/skep/moves").await
}

async fn follow_all(ids: &[MoveId]) -> anyhow::Result<()> {
    let mut failures = Vec::new();
    for id in ids {
        let Some(row) = follow(id).await? else {
            failures.push(format!(
                "the managers have forgotten move {id}, so it may have failed: see 'skep volume ls'"
            ));
            continue;
        };
        failures.extend(move_format::failure(&row));
        move_format::outcome(&row).iter().for_each(|line| say!("{line}"));
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// Shows a move's progress until it finishes. Returns `None` if the move has finished and is no longer in the
/// history.
async fn follow(id: &MoveId) -> anyhow::Result<Option<MoveRow>> {
    let mut last_line = String::new();
    let mut printed_at = Instant::now();
    let mut phase = None;
    let mut phase_since = Instant::now();
    loop {
        let Some(row) = fetch_all_with_retries()
            .await?
            .into_iter()
            .find(|row| row.id == *id)
        else {
            return Ok(None);
        };
        let is_new_phase = phase != Some(row.phase);
        if is_new_phase {
            (phase, phase_since) = (Some(row.phase), Instant::now());
        }
        let is_over = match row.phase {
            MovePhase::Moved => {
                row.starting.is_empty()
                    && (row.is_finished || row.is_failover || phase_since.elapsed() > 5 * PROGRESS_INTERVAL)
            }
            MovePhase::Failed => {
                row.starting.is_empty() && row.is_finished || phase_since.elapsed() > 5 * PROGRESS_INTERVAL
            }
            _ => false,
        };
        if is_over || row.phase == MovePhase::Moved && phase_since.elapsed() > WAIT_TIMEOUT {
            return Ok(Some(row));
        }
        let line = format!("{}: {}", row.volumes.join(", "), move_format::progress(&row));
        if line != last_line && (is_new_phase || printed_at.elapsed() >= PROGRESS_INTERVAL) {
            say!("{line}");
            (last_line, printed_at) = (line, Instant::now());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Fetches the moves, and retries on errors. A move survives an agent restart and a leader election, so the
/// command waits through both.
async fn fetch_all_with_retries() -> anyhow::Result<Vec<MoveRow>> {
    let began = Instant::now();
    let mut has_warned = false;
    loop {
        match fetch_all().await {
            Ok(rows) => return Ok(rows),
            Err(error) if began.elapsed() > WAIT_TIMEOUT => {
                return Err(
                    error.context("the move may still be running: 'skep volume job ls' shows its state")
                );
            }
            Err(error) if !std::mem::replace(&mut has_warned, true) => {
                say_error!("waiting for the managers: {error:#}")
            }
            Err(_) => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Cancels the unfinished moves of `volume`, or of all volumes if it is `None`. Returns whether there were
/// any.
pub async fn cancel(volume: Option<&str>) -> anyhow::Result<bool> {
    let mut rows = fetch_all().await?;
    rows.retain(|row| volume.is_none_or(|volume| row.volumes.iter().any(|name| name == volume)));
    rows.retain(|row| !row.phase.is_decided());
    // Cancel waiting moves first. Otherwise one of them would start when the move before it is cancelled.
    rows.sort_by_key(|row| row.phase != MovePhase::Waiting);
    for row in &rows {
        skep_client::delete::<IgnoredAny>(&format!("/skep/moves/{}", row.id)).await?;
        say!("cancelled: {} stays on {}", row.volumes.join(", "), row.from);
    }
    Ok(!rows.is_empty())
}
