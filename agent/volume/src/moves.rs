//! Runs this node's roles in moves of volumes (`skep volume move`). The leader decides the phases
//! (`control/orchestrator/src/plan/volume_moves.rs`). This file starts one async task for each move, and
//! reports each task's status to the managers.
//!
//! `source.rs` and `target.rs` have the two sides' steps, time limits and retries. They do I/O only through
//! `node_io.rs`, which uses `transport/connection.rs` and `listener.rs` for connections, `local/data_dirs.rs`
//! for the data's paths, and the crate `skep-storage` for the copy itself. `local/inventory.rs` measures
//! volumes.
//!
//! An agent keeps no state of a move that it cannot reconstruct. After a restart, it resumes from the phase
//! in its assignments and from the files on its disk.

mod node_io;
mod shared_steps;
mod source;
mod target;
#[cfg(test)]
mod tests;

use skep_model::{MoveAssignment, MoveStatus, ReportMove};
use tokio::sync::watch;

use crate::context::NodeContext;
use crate::report::report;
use crate::task_set::TaskSet;
use crate::transport::listener::Listener;
use node_io::Host;

/// Runs while the node is in a swarm.
pub async fn run(context: NodeContext, listener: Listener) {
    let mut desired = context.desired.clone();
    let mut tasks = TaskSet::default();
    loop {
        let current = desired.borrow_and_update().clone();
        // Cached assignments may show an outdated phase, so only assignments from the managers count.
        if current.complete {
            tasks.sync(&current.assignments.moves, |assignment| {
                run_move(context.clone(), listener.clone(), assignment)
            });
        }
        if desired.changed().await.is_err() {
            return;
        }
    }
}

#[tracing::instrument(name = "volume_move", skip_all, fields(id = %assignment.borrow().id))]
async fn run_move(context: NodeContext, listener: Listener, assignment: watch::Receiver<MoveAssignment>) {
    let MoveAssignment {
        id,
        is_source,
        volumes,
        ..
    } = assignment.borrow().clone();
    tracing::info!(is_source, ?volumes, "taking part in a move of volumes");
    let status = watch::Sender::new(MoveStatus::default());
    let host = Host::new(context.clone(), listener, assignment.clone());
    let work = async {
        match is_source {
            true => source::run(&host, assignment, &status).await,
            false => target::run(&host, assignment, &status).await,
        }
    };
    let send = |status: MoveStatus| {
        let id = id.clone();
        let node_id = context.node_id.clone();
        context.client.report_move(ReportMove { id, node_id, status })
    };
    tokio::join!(work, report(status.subscribe(), send));
}
