//! Asynchronous replication of volumes to standby nodes. The leader decides which replications exist
//! (`control/orchestrator/src/volume/replication.rs`). This file runs that planner on the leader, starts one
//! async task for each replication of this node, and removes the standbys that the swarm has dropped.
//!
//! - `source.rs` decides when the source runs a round and when it reconnects. `source_io.rs` runs one round,
//!   with the freeze.
//! - `standby.rs` receives the data, and sends a recovery point back for a restore. `store.rs` manages the
//!   standbys on disk, and `markers.rs` tells which data they have.
//! - `user_commands.rs` handles the `skep volume` commands. A failover is a move (`moves/`), and `leases.rs`
//!   makes an automatic one safe.

pub(crate) mod markers;
mod source;
pub(crate) mod source_io;
mod standby;
pub mod store;
pub mod user_commands;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_host::error_format::chain;
use skep_manager::{Manager, run_while_leader};
use skep_model::desired_state::DesiredState;
use skep_model::id::object_id;
use skep_model::{
    Assignments, Change, ReplicationAssignment, ReplicationId, ReplicationStatus, ReportReplication,
};
use skep_orchestrator::volume::replication::plan::plan;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::context::NodeContext;
use crate::error::VolumeError;
use crate::local::data_dirs::Store;
use crate::report::report;
use crate::task_set::TaskSet;
use crate::transport::listener::Listener;
use source_io::RoundRunner;
use store::StandbyStore;

/// The minimum interval between two runs of the replication planner. In a large swarm, the interval grows to
/// `BACKOFF_FACTOR` times the duration of a run.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const BACKOFF_FACTOR: u32 = 50;
const SWEEP_INTERVAL: Duration = Duration::from_secs(3600);
/// The max length of a reported error. The managers reject long reports.
const MAX_ERROR_CHARS: usize = 1000;

/// Runs while the node is in a swarm.
pub async fn run(context: NodeContext, listener: Listener) {
    let leading = run_while_leader(context.manager.clone(), run_planner);
    let standby_store = &StandbyStore::new(Store::new(&context), context.cluster_id.clone());
    let start = |generation, assignment| {
        run_replication(
            context.clone(),
            listener.clone(),
            standby_store.clone(),
            generation,
            assignment,
        )
    };
    let sweep = |assignments: Arc<Assignments>, dropped| async move {
        standby_store
            .sweep(
                |id| assignments.replications.contains_key(id),
                &dropped,
                generation_of(&assignments),
            )
            .await
    };
    tokio::join!(leading, reconcile(context.desired.clone(), start, sweep));
}

async fn run_planner(manager: Arc<Manager>) {
    loop {
        let began = Instant::now();
        let state = manager.state().borrow().clone();
        let planned = plan(&state, manager.now(), &mut || object_id(rand::random()));
        let pause = POLL_INTERVAL.max(BACKOFF_FACTOR * began.elapsed());
        if let Some(planned) = planned
            && let Err(error) = manager.propose_as_leader(Change::PlanReplication(planned)).await
        {
            tracing::info!(error = %chain(&error), "cannot update volume replication");
        }
        sleep(pause).await;
    }
}

fn generation_of(assignments: &Assignments) -> u64 {
    assignments.swarm.as_ref().map_or(0, |swarm| swarm.generation)
}

/// Runs `start` for each replication, passing the swarm's generation. Runs `sweep` periodically and whenever
/// the managers drop replications, passing the dropped ids.
async fn reconcile<C, S>(
    mut desired: watch::Receiver<DesiredState>,
    start: impl Fn(u64, watch::Receiver<ReplicationAssignment>) -> C,
    sweep: impl Fn(Arc<Assignments>, BTreeSet<ReplicationId>) -> S,
) where
    C: Future<Output = ()> + Send + 'static,
    S: Future<Output = Result<(), VolumeError>>,
{
    let mut tasks = TaskSet::default();
    let mut dropped = BTreeSet::new();
    let mut sweep_at = Instant::now() + SWEEP_INTERVAL;
    let mut generation = None;
    loop {
        let current = desired.borrow_and_update().clone();
        // Cached assignments may name a standby that took over long ago, so only assignments from the
        // managers count.
        if current.complete {
            let new = generation_of(&current.assignments);
            let gone = tasks.sync(&current.assignments.replications, |assignment| {
                start(new, assignment)
            });
            // The swarm's generation changes when the managers are restored from a backup. Restored managers
            // may have forgotten a replication. So a replication that disappears together with a change of
            // generation does not count as dropped.
            let gone = if generation.replace(new) == Some(new) {
                gone
            } else {
                Vec::new()
            };
            if !gone.is_empty() || sweep_at <= Instant::now() {
                dropped.extend(gone);
                sweep_at = Instant::now() + SWEEP_INTERVAL;
                match sweep(current.assignments.clone(), dropped.clone()).await {
                    Ok(()) => dropped.clear(),
                    Err(error) => {
                        tracing::warn!(error = error.text, "cannot remove an old standby copy");
                        sweep_at = Instant::now() + SWEEP_INTERVAL / 120;
                    }
                }
            }
        }
        tokio::select! {
            changed = desired.changed() => if changed.is_err() { return },
            () = tokio::time::sleep_until(sweep_at), if current.complete => {}
        }
    }
}

#[tracing::instrument(name = "replication", skip_all, fields(id = %assignment.borrow().id))]
async fn run_replication(
    context: NodeContext,
    listener: Listener,
    standby_store: StandbyStore,
    generation: u64,
    assignment: watch::Receiver<ReplicationAssignment>,
) {
    let ReplicationAssignment {
        id,
        is_source,
        volumes,
        peer,
        ..
    } = assignment.borrow().clone();
    tracing::info!(
        is_source,
        ?volumes,
        peer = peer.name,
        "taking part in volume replication"
    );
    let status = watch::Sender::new(ReplicationStatus::default());
    let work = async {
        match is_source {
            true => {
                source::run(
                    &RoundRunner::new(&context, assignment.clone()),
                    assignment,
                    &status,
                )
                .await
            }
            false => standby::run(&standby_store, &listener, assignment, generation, &status).await,
        }
    };
    let send = |mut status: ReplicationStatus| {
        status.error = status.error.chars().take(MAX_ERROR_CHARS).collect();
        let id = id.clone();
        let node_id = context.node_id.clone();
        context
            .client
            .report_replication(ReportReplication { id, node_id, status })
    };
    // Restored managers have an old status, and would offer an old recovery point.
    let repeat_after_restore = async {
        let mut desired = context.desired.clone();
        let mut known = generation;
        while desired.changed().await.is_ok() {
            let current = generation_of(&desired.borrow().assignments);
            status.send_if_modified(|_| std::mem::replace(&mut known, current) != current);
        }
    };
    tokio::join!(work, report(status.subscribe(), send), repeat_after_restore);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_timeline::{Timeline, assign};

    /// The node's only copy disappears at second 10, in this generation of the swarm. Sweeps fail until
    /// second 20.
    async fn play(generation: u64) -> String {
        let log = Timeline::new();
        let desired = watch::Sender::default();
        let sweep = |_, dropped| {
            log.record(format!("sweep {dropped:?}").replace('"', ""));
            std::future::ready(log.fail_during(0..20))
        };
        let script = async {
            assign(&desired, |items| {
                drop(
                    items
                        .replications
                        .insert("a".into(), ReplicationAssignment::default()),
                )
            });
            log.at(10).await;
            assign(&desired, |items| {
                items.replications.clear();
                items.swarm.get_or_insert_default().generation = generation;
            });
            log.at(4000).await;
        };
        log.run(
            reconcile(desired.subscribe(), |_, _| log.task("a"), sweep),
            script,
        )
        .await
    }

    #[tokio::test(start_paused = true)]
    async fn the_removal_of_a_dropped_copy_is_retried() {
        assert_eq!(
            play(0).await,
            "0 start a, 10 sweep {a}, 10 stop a, 40 sweep {a}, 3640 sweep {}"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_copy_that_a_restored_swarm_lacks_is_not_dropped() {
        assert_eq!(play(1).await, "0 start a, 10 stop a, 3600 sweep {}");
    }
}
