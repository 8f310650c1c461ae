//! This node's parts in the leases that make an automatic fail-over safe. `swarm/src/core/volume_copies/lease.rs` explains the idea, and
//! `core/` has the rules of both sides.
//!
//! - For its own volumes, the node runs the *warden* (`warden.rs`), which renews the leases and freezes the tasks when one runs out.
//!   The warden is a process of its own, so it also works while the agent is down. `orders.rs` has the two files between them.
//! - For the volumes of other nodes, the agent is a witness (`witnessing.rs`).

mod core;
mod orders;
mod supervisor;
pub mod warden;
mod witnessing;

use std::collections::BTreeMap;
use std::path::PathBuf;

use async_trait::async_trait;
use parking_lot::Mutex;
use skep_plumbing::FileContext;
use skep_swarm::model::{LeaseItem, ReportLease};
use tokio::process::Child;

use crate::common::{Common, View};
use crate::core::causes::chain;
use crate::core::desired::Desired;
use crate::io::blocking::in_place;
use crate::moves::fault::Fault;
use crate::moves::store::Store;
use crate::volumes::process::own_command;
use orders::{Files, Order, Orders};

/// Runs while the node is in a swarm.
pub async fn run(common: Common, view: View) {
    let votes = witnessing::Votes::new(&common.state_dir);
    let host = Node {
        files: Files::new(&common.state_dir, &common.run_dir()),
        common: &common,
        view: &view,
        child: Mutex::default(),
    };
    tokio::join!(
        supervisor::run(&host, view.desired.subscribe()),
        witnessing::run(&view, votes)
    );
}

struct Node<'a> {
    common: &'a Common,
    view: &'a View,
    files: Files,
    child: Mutex<Option<Child>>,
}

#[async_trait]
impl supervisor::Host for Node<'_> {
    fn load(&self) -> Result<Orders, Fault> {
        Ok(in_place(|| self.files.orders())?)
    }

    async fn update(&self, now: &Desired, orders: &mut Orders) -> Result<(), Fault> {
        update_orders(self.common, &self.files, now, orders).await
    }

    fn ensure_running(&self) -> Result<(), Fault> {
        start_warden(self.common, &self.files, &mut self.child.lock())
    }

    async fn report(&self, now: &Desired) -> Result<(), Fault> {
        report(self.view, &self.files, now).await
    }
}

/// Until the managers have been heard, the orders on disk stay as they are.
async fn update_orders(common: &Common, files: &Files, now: &Desired, old: &mut Orders) -> Result<(), Fault> {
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
            send_report(view, report).await?;
        }
    }
    Ok(())
}

async fn send_report(view: &View, report: ReportLease) -> Result<(), Fault> {
    let result = view.client.report_lease(report).await;
    result.map_err(|error| Fault::transient(chain(&error)))
}
