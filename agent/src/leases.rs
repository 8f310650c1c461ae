//! This node's parts in the leases that make an automatic fail-over safe. `swarm/src/core/volume_copies/lease.rs` explains the idea, and
//! `core/` has the rules of both sides.
//!
//! - For its own volumes, the node runs the *warden* (`warden.rs`), which renews the leases and freezes the tasks when one runs out.
//!   The warden is a process of its own, so it also works while the agent is down. `orders.rs` has the two files between them.
//! - For the volumes of other nodes, the agent is a witness (`witnessing.rs`).

mod core;
mod orders;
pub mod warden;
mod witnessing;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use skep_plumbing::FileContext;
use skep_swarm::model::{LeaseItem, ReportLease};
use tokio::process::Child;
use tokio::time::sleep;

use crate::common::{Common, View};
use crate::core::causes::chain;
use crate::core::desired::Desired;
use crate::io::blocking::in_place;
use crate::moves::fault::Fault;
use crate::moves::store::Store;
use crate::volumes::process::own_command;
use orders::{Files, Order, Orders};

/// How often the agent looks after the warden, while there is a lease.
const LOOK: Duration = Duration::from_secs(1);

/// Runs while the node is in a swarm.
pub async fn run(common: Common, view: View) {
    let votes = witnessing::Votes::new(&common.state_dir);
    tokio::join!(keep_warden(&common, &view), witnessing::run(&view, votes));
}

async fn keep_warden(common: &Common, view: &View) {
    let files = Files::new(&common.state_dir, &common.run_dir());
    let (mut desired, mut child, mut last_error) = (view.desired.subscribe(), None, String::new());
    let mut known: Option<Orders> = None;
    loop {
        let now = desired.borrow_and_update().clone();
        let updated = update_orders(common, &files, &now, &mut known).await;
        let has_leases = known.as_ref().is_some_and(|orders| !orders.leases.is_empty());
        let is_waiting = now.items.leases.values().any(|item| !item.is_witness());
        let kept = match has_leases {
            true => start_warden(common, &files, &mut child).and(report(view, &files, &now).await),
            false => Ok(()),
        };
        let error = updated
            .and(kept)
            .err()
            .map(|fault| fault.text)
            .unwrap_or_default();
        if !error.is_empty() && error != last_error {
            tracing::warn!(error, "cannot look after the leases of volumes");
        }
        last_error = error;
        tokio::select! {
            changed = desired.changed() => if changed.is_err() { return },
            () = sleep(LOOK), if has_leases || is_waiting || !last_error.is_empty() => {}
        }
    }
}

/// Until the managers have been heard, the orders on disk stay as they are.
async fn update_orders(
    common: &Common,
    files: &Files,
    now: &Desired,
    known: &mut Option<Orders>,
) -> Result<(), Fault> {
    let old = match known {
        Some(known) => known,
        None => known.insert(in_place(|| files.orders())?),
    };
    let mut new = Orders {
        leases: old.leases.clone(),
        ..Orders::of_this_version(common.engine.socket())
    };
    if now.complete {
        new.leases = BTreeMap::new();
        for (id, item) in now.items.leases.iter().filter(|(_, item)| !item.is_witness()) {
            let item = LeaseItem {
                is_reported: false,
                ..item.clone()
            };
            let same = old
                .leases
                .get(id)
                .filter(|order| order.item.terms.volumes == item.terms.volumes);
            let folders = match same {
                Some(order) => Some(order.folders.clone()),
                None => folders_of(&Store::new(common), &item).await?,
            };
            // New terms wait until all volumes exist, because the warden could not find their containers.
            let order = folders
                .map(|folders| Order { item, folders })
                .or_else(|| old.leases.get(id).cloned());
            new.leases.extend(order.map(|order| (id.clone(), order)));
        }
    }
    if new != *old && !(new.leases.is_empty() && old.leases.is_empty()) {
        in_place(|| files.write_orders(&new))?;
        *old = new;
    }
    Ok(())
}

async fn folders_of(store: &Store, item: &LeaseItem) -> Result<Option<Vec<PathBuf>>, Fault> {
    let mut folders = Vec::new();
    for volume in &item.terms.volumes {
        folders.push(store.find(volume).await?.map(|found| found.live));
    }
    Ok(folders.into_iter().collect())
}

/// The warden of an earlier run of the agent may still be there.
fn start_warden(common: &Common, files: &Files, child: &mut Option<Child>) -> Result<(), Fault> {
    let is_running = child
        .as_mut()
        .is_some_and(|child| matches!(child.try_wait(), Ok(None)));
    if !is_running && in_place(|| files.lock())?.is_some() {
        let mut command = own_command("warden");
        command.args([&common.state_dir, &common.run_dir()]);
        command
            .stdin(std::process::Stdio::null())
            .stdout(std::process::Stdio::null());
        *child = Some(command.spawn().on_file("start", "skep volume warden")?);
    }
    Ok(())
}

/// Tells the managers which epochs the warden has armed, and which leases the witnesses do not renew.
async fn report(view: &View, files: &Files, now: &Desired) -> Result<(), Fault> {
    let (armed, notes) = in_place(|| Ok::<_, Fault>((files.armed()?, files.notes()?)))?;
    for item in now
        .items
        .leases
        .values()
        .filter(|item| now.complete && !item.is_witness() && !item.is_lost)
    {
        let (id, epoch) = (item.terms.id.clone(), item.terms.epoch);
        let is_starving = notes.starving.get(&id) == Some(&epoch);
        if is_starving {
            tracing::warn!(volumes = ?item.terms.volumes, "the witnesses do not answer, so the lease for automatic fail-over is given up");
        }
        if is_starving || !item.is_reported && armed.get(&id) == Some(&epoch) {
            let report = ReportLease {
                id,
                epoch,
                node_id: view.node_id.clone(),
                silence: 0,
                is_starving,
            };
            view.client
                .report_lease(report)
                .await
                .map_err(|error| Fault::transient(chain(&error)))?;
        }
    }
    Ok(())
}
