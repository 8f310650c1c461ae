//! Copies of volumes on other nodes. The leader decides which copies exist (`swarm/src/core/volume_copies.rs`). This file runs that
//! decision on the leader, starts one async task for each copy of this node, and removes the copies that the swarm has dropped.
//!
//! - `source.rs` decides when the source makes a round and when it connects again. `rounds.rs` makes one round, with the freeze.
//! - `holder.rs` receives a copy, and sends an instant back for a restore. `shelf.rs` knows where the copies are on the disk.
//! - `requests.rs` answers the `skep volume` commands. A fail-over is a move (`moves/`), and `leases.rs` makes an automatic one safe.

mod holder;
pub mod requests;
pub mod rounds;
pub mod shelf;
mod source;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_control::{Clock, Manager};
use skep_swarm::core::volume_copies::plan::plan;
use skep_swarm::model::id::object_id;
use skep_swarm::model::{Change, CopyItem, CopyStatus, Items, ReportCopy};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::common::{Common, View};
use crate::core::causes::chain;
use crate::core::desired::Desired;
use crate::leading::leading;
use crate::moves::door::Door;
use crate::moves::fault::Fault;
use crate::moves::report;
use crate::moves::store::Store;
use crate::parts::Parts;
use rounds::Rounds;
use shelf::Shelf;

/// The leader's shortest pause between two looks at the copies. In a large swarm, the pause is this many times as long as a look.
const LOOK: Duration = Duration::from_secs(2);
const REST: u32 = 50;
const SWEEP: Duration = Duration::from_secs(3600);
/// The managers refuse long reports.
const MOST_CHARACTERS: usize = 1000;

/// Runs while the node is in a swarm.
pub async fn run(common: Common, view: View, door: Door) {
    let decide = |manager| decide(manager, common.clock.clone());
    let leading = leading(&view.node_id, view.manager.subscribe(), decide);
    let shelf = &Shelf::new(Store::new(&common), view.cluster_id.clone());
    let start = |generation, item| {
        take_part(
            common.clone(),
            view.clone(),
            door.clone(),
            shelf.clone(),
            generation,
            item,
        )
    };
    let sweep = |items: Arc<Items>, dropped| async move {
        shelf
            .sweep(
                |id| items.copies.contains_key(id),
                &dropped,
                generation_of(&items),
            )
            .await
    };
    tokio::join!(leading, reconcile(view.desired.subscribe(), start, sweep));
}

async fn decide(manager: Arc<Manager>, clock: Clock) {
    loop {
        let (began, state) = (Instant::now(), manager.state().borrow().clone());
        let planned = plan(&state, clock.now(), &mut || object_id(rand::random()));
        let pause = LOOK.max(REST * began.elapsed());
        if let Some(planned) = planned
            && let Err(error) = manager.propose_as_leader(Change::PlanCopies(planned)).await
        {
            tracing::info!(error = %chain(&error), "cannot change the copies of volumes");
        }
        sleep(pause).await;
    }
}

fn generation_of(items: &Items) -> u64 {
    items.swarm.as_ref().map_or(0, |swarm| swarm.generation)
}

/// Runs `start` for each copy, with the swarm's generation. Runs `sweep` regularly, and with the ids of the
/// copies that the managers have dropped.
async fn reconcile<C, S>(
    mut desired: watch::Receiver<Desired>,
    start: impl Fn(u64, watch::Receiver<CopyItem>) -> C,
    sweep: impl Fn(Arc<Items>, BTreeSet<String>) -> S,
) where
    C: Future<Output = ()> + Send + 'static,
    S: Future<Output = Result<(), Fault>>,
{
    let mut parts = Parts::default();
    let mut dropped = BTreeSet::new();
    let mut sweep_at = Instant::now() + SWEEP;
    let mut generation = None;
    loop {
        let now = desired.borrow_and_update().clone();
        // The items from the ledger may name a copy that has taken over long ago, so only the managers' items count.
        if now.complete {
            let new = generation_of(&now.items);
            let gone = parts.follow(&now.items.copies, |item| start(new, item));
            // Managers that were restored from a backup have not dropped the copies that they lack.
            let gone = if generation.replace(new) == Some(new) {
                gone
            } else {
                Vec::new()
            };
            if !gone.is_empty() || sweep_at <= Instant::now() {
                dropped.extend(gone);
                sweep_at = Instant::now() + SWEEP;
                match sweep(now.items.clone(), dropped.clone()).await {
                    Ok(()) => dropped.clear(),
                    Err(fault) => {
                        tracing::warn!(error = fault.text, "cannot remove an old copy of volumes");
                        sweep_at = Instant::now() + SWEEP / 120;
                    }
                }
            }
        }
        tokio::select! {
            changed = desired.changed() => if changed.is_err() { return },
            () = tokio::time::sleep_until(sweep_at), if now.complete => {}
        }
    }
}

async fn take_part(
    common: Common,
    view: View,
    door: Door,
    shelf: Shelf,
    generation: u64,
    item: watch::Receiver<CopyItem>,
) {
    let CopyItem {
        id,
        is_source,
        volumes,
        peer,
        ..
    } = item.borrow().clone();
    tracing::info!(
        id,
        is_source,
        ?volumes,
        peer = peer.name,
        "taking part in a copy of volumes"
    );
    let status = watch::Sender::new(CopyStatus::default());
    let work = async {
        match is_source {
            true => source::run(&Rounds::new(&common, &view, item.clone()), item, &status).await,
            false => holder::run(&shelf, &door, item, generation, &status).await,
        }
    };
    let send = |mut status: CopyStatus| {
        status.error = status.error.chars().take(MOST_CHARACTERS).collect();
        let (id, node_id) = (id.clone(), view.node_id.clone());
        view.client.report_copy(ReportCopy { id, node_id, status })
    };
    tokio::join!(work, report(status.subscribe(), send));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volumes::timeline::{Timeline, assign};

    /// The node's only copy disappears at second 10, in this generation of the swarm. Sweeps fail until second 20.
    async fn play(generation: u64) -> String {
        let log = Timeline::new();
        let desired = watch::Sender::default();
        let sweep = |_, dropped| {
            log.record(format!("sweep {dropped:?}").replace('"', ""));
            std::future::ready(log.fail_during(0..20))
        };
        let script = async {
            assign(&desired, |items| {
                drop(items.copies.insert("a".into(), CopyItem::default()))
            });
            log.at(10).await;
            assign(&desired, |items| {
                items.copies.clear();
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
