//! Does the slow part of managing active floating IPs: keeps them on this node's interfaces, renews them
//! regularly, and logs each addition and removal. Also clears the dead-node marks that a previous agent
//! process left in the kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_common::timer_grid;
use skep_ebpf_loader::Liveness;
use skep_failover::LeaseStatus;
use skep_host::error_format::chain;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::floating_ip::LocalFloatingIps;
use crate::floating_ip::core::address_plan::{Change, plan_changes};
use crate::floating_ip::core::placement::Placements;
use crate::floating_ip::io::interface_addresses::Interfaces;
use crate::links::io::netlink::LinkError;

/// How often addresses are renewed. An address's lifetime is about three times this interval.
const RENEW_INTERVAL: Duration = Duration::from_secs(3);
/// How long `stop` waits for the addresses to be removed. The kernel normally responds at once.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The channels that the task reads.
pub struct Sources {
    pub local_floating_ips: watch::Receiver<Arc<LocalFloatingIps>>,
    pub lease_statuses: watch::Receiver<Arc<BTreeMap<u32, LeaseStatus>>>,
    pub alive: watch::Receiver<Arc<BTreeMap<u32, bool>>>,
    pub rtt: watch::Receiver<Arc<BTreeMap<u32, Duration>>>,
    /// Error messages from `failover_actions.rs`, which this task logs.
    pub errors: mpsc::Receiver<String>,
}

/// Handle of the running task.
#[derive(Debug)]
pub struct AddressReconciler {
    stop: oneshot::Sender<bool>,
    task: JoinHandle<()>,
}

impl AddressReconciler {
    /// # Errors
    /// The netlink socket cannot be opened, or the dead-node marks cannot be read.
    pub fn start(self_index: u32, sources: Sources, liveness: Liveness) -> Result<Self, crate::NetworkError> {
        let (stop, stopped) = oneshot::channel();
        let worker = Worker {
            self_index,
            stale_marks: liveness.marked()?,
            sources,
            liveness,
            interfaces: Interfaces::open()?,
            placements: Placements::new(),
            own_leases: BTreeSet::new(),
        };
        let task = tokio::spawn(worker.run(stopped));
        Ok(Self { stop, task })
    }

    /// Removes all addresses. With `remove`, removes the routes as well.
    pub async fn stop(mut self, remove: bool) {
        if self.stop.send(remove).is_err() || timeout(STOP_TIMEOUT, &mut self.task).await.is_err() {
            tracing::warn!("floating IPs stay on the interfaces until they expire");
            self.task.abort();
        }
    }
}

struct Worker {
    self_index: u32,
    sources: Sources,
    liveness: Liveness,
    interfaces: Interfaces,
    /// The interface of each floating IP, as of the last refresh. The next refresh uses this to find the
    /// floating IPs that were removed meanwhile, and deletes them from the eBPF map of active nodes.
    placements: Placements,
    /// Indexes of the leases that this node held at the last refresh.
    own_leases: BTreeSet<u32>,
    /// Nodes that a previous agent process marked as dead, and for which the probes have no result yet.
    stale_marks: BTreeSet<u32>,
}

impl Worker {
    async fn run(mut self, mut stopped: oneshot::Receiver<bool>) {
        let mut renew = timer_grid::interval(RENEW_INTERVAL);
        // If a channel closes, its last value stays in force.
        let mut is_leases_open = true;
        let mut is_ingress_open = true;
        let remove = loop {
            tokio::select! {
                stop = &mut stopped => break stop.unwrap_or(false),
                changed = self.sources.lease_statuses.changed(), if is_leases_open => is_leases_open = changed.is_ok(),
                changed = self.sources.local_floating_ips.changed(), if is_ingress_open => is_ingress_open = changed.is_ok(),
                Some(fault) = self.sources.errors.recv() => {
                    tracing::warn!(fault, "floating IP");
                    continue;
                }
                changed = self.sources.rtt.changed(), if !self.stale_marks.is_empty() => {
                    if changed.is_err() {
                        self.stale_marks.clear();
                    }
                    self.clear_stale_marks();
                    continue;
                }
                _ = renew.tick() => {}
            }
            self.refresh();
            self.reconcile(&self.placements, &self.own_leases).await;
        };
        let placements = if remove {
            Placements::new()
        } else {
            self.placements.clone()
        };
        self.reconcile(&placements, &BTreeSet::new()).await;
    }

    /// Reads which addresses this node holds, and logs the changes.
    fn refresh(&mut self) {
        let placements = self
            .sources
            .local_floating_ips
            .borrow_and_update()
            .placements
            .clone();
        for (index, old) in &self.placements {
            if placements
                .get(index)
                .is_none_or(|placement| placement.address != old.address)
                && let Err(error) = self.liveness.forget(old.address)
            {
                tracing::warn!(error = %chain(&error), address = %old.address, "cannot clear the active node");
            }
        }
        let statuses = self.sources.lease_statuses.borrow_and_update().clone();
        let mut active = BTreeSet::new();
        for (&index, placement) in &placements {
            let status = statuses.get(&index);
            let Some(status) = status.filter(|status| status.holder == Some(self.self_index)) else {
                continue;
            };
            active.insert(index);
            if !self.own_leases.contains(&index) {
                tracing::info!(address = %placement.address, reason = %status.reason, "this node holds the address now");
            }
        }
        for index in self.own_leases.difference(&active) {
            if let Some(placement) = placements.get(index) {
                let reason = statuses.get(index).map(|status| status.reason.to_string());
                tracing::info!(address = %placement.address, reason, "this node holds the address no more");
            }
        }
        (self.placements, self.own_leases) = (placements, active);
    }

    async fn reconcile(&self, placements: &Placements, active: &BTreeSet<u32>) {
        if let Err(error) = self.try_reconcile(placements, active).await {
            tracing::warn!(error = %chain(&error), "floating IPs on the interfaces");
        }
    }

    /// # Errors
    /// The first change that the kernel refused. The other changes are still applied.
    async fn try_reconcile(&self, placements: &Placements, active: &BTreeSet<u32>) -> Result<(), LinkError> {
        let installed = self.interfaces.installed().await?;
        let mut result = Ok(());
        for change in plan_changes(placements, active, &installed) {
            let is_new = match change {
                Change::AddAddress(ifindex, address) => !installed.addresses.contains(&(ifindex, address)),
                _ => true,
            };
            if is_new {
                tracing::debug!(?change, "floating IP");
            }
            result = result.and(self.interfaces.apply(change).await);
        }
        result
    }

    /// Clears the dead-node marks that a previous agent left in the eBPF map. A node's mark is cleared once
    /// the node responds to a probe. The mark stays if this agent's probes also find the node dead.
    fn clear_stale_marks(&mut self) {
        let rtt = self.sources.rtt.borrow_and_update().clone();
        let alive = self.sources.alive.borrow().clone();
        for node in self.stale_marks.clone() {
            if alive.get(&node) == Some(&false) {
                self.stale_marks.remove(&node);
            } else if rtt.contains_key(&node) {
                self.stale_marks.remove(&node);
                if let Err(error) = self.liveness.mark(node, true) {
                    tracing::warn!(node, error = %chain(&error), "an old mark stays");
                }
            }
        }
    }
}
