//! Does the slow part of holding floating IPs: keeps them on this node's interfaces, renews them regularly, and logs each addition and removal. Also clears the dead-node marks that a previous agent process left in the kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_ebpf_loader::Liveness;
use skep_failover::Held;
use skep_host::causes::chain;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::core::floating_ips::Homes;
use crate::floating_ip::LocalIngress;
use crate::floating_ip::core::carry::{Change, changes};
use crate::floating_ip::io::interfaces::Interfaces;
use crate::io::links::LinkError;

/// An address's lifetime is about three times this interval.
const RENEW: Duration = Duration::from_secs(3);
/// The kernel responds at once unless something is badly wrong.
const GOODBYE: Duration = Duration::from_secs(2);

/// The channels that the task reads.
pub struct Sources {
    pub local_ingress: watch::Receiver<Arc<LocalIngress>>,
    pub held: watch::Receiver<Arc<BTreeMap<u32, Held>>>,
    pub alive: watch::Receiver<Arc<BTreeMap<u32, bool>>>,
    pub rtt: watch::Receiver<Arc<BTreeMap<u32, Duration>>>,
    /// Error messages from the sink.
    pub faults: mpsc::Receiver<String>,
}

/// Handle of the running task.
#[derive(Debug)]
pub struct Caretaker {
    stop: oneshot::Sender<bool>,
    task: JoinHandle<()>,
}

impl Caretaker {
    /// # Errors
    /// The netlink socket cannot be opened, or the dead-node marks cannot be read.
    pub fn start(self_index: u32, sources: Sources, liveness: Liveness) -> Result<Self, crate::NetworkError> {
        let (stop, stopped) = oneshot::channel();
        let care = Care {
            self_index,
            stale: liveness.marked()?,
            sources,
            liveness,
            interfaces: Interfaces::open()?,
            known: Homes::new(),
            own: BTreeSet::new(),
        };
        let task = tokio::spawn(care.run(stopped));
        Ok(Self { stop, task })
    }

    /// Removes all addresses. With `remove`, removes the routes as well.
    pub async fn stop(mut self, remove: bool) {
        if self.stop.send(remove).is_err() || timeout(GOODBYE, &mut self.task).await.is_err() {
            tracing::warn!("ingress addresses stay on the interfaces until they expire");
            self.task.abort();
        }
    }
}

struct Care {
    self_index: u32,
    sources: Sources,
    liveness: Liveness,
    interfaces: Interfaces,
    /// All placements at the last refresh. The kernel's map may still have entries for their addresses.
    known: Homes,
    /// Indexes of the leases that this node held at the last refresh.
    own: BTreeSet<u32>,
    /// Nodes that a previous agent process marked as dead, and for which the probes have no result yet.
    stale: BTreeSet<u32>,
}

impl Care {
    async fn run(mut self, mut stopped: oneshot::Receiver<bool>) {
        let mut renew = interval(RENEW);
        renew.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // If a channel closes, its last value stays in force.
        let (mut holding, mut grounded) = (true, true);
        let remove = loop {
            tokio::select! {
                stop = &mut stopped => break stop.unwrap_or(false),
                changed = self.sources.held.changed(), if holding => holding = changed.is_ok(),
                changed = self.sources.local_ingress.changed(), if grounded => grounded = changed.is_ok(),
                Some(fault) = self.sources.faults.recv() => {
                    tracing::warn!(fault, "ingress");
                    continue;
                }
                changed = self.sources.rtt.changed(), if !self.stale.is_empty() => {
                    if changed.is_err() {
                        self.stale.clear();
                    }
                    self.take_marks_back();
                    continue;
                }
                _ = renew.tick() => {}
            }
            self.look();
            self.carry(&self.known, &self.own).await;
        };
        let homes = if remove { Homes::new() } else { self.known.clone() };
        self.carry(&homes, &BTreeSet::new()).await;
    }

    /// Reads which addresses this node holds, and logs the changes.
    fn look(&mut self) {
        let homes = self.sources.local_ingress.borrow_and_update().homes.clone();
        for (index, old) in &self.known {
            if homes.get(index).is_none_or(|home| home.address != old.address)
                && let Err(error) = self.liveness.forget(old.address)
            {
                tracing::warn!(error = %chain(&error), address = %old.address, "holder not forgotten");
            }
        }
        let held = self.sources.held.borrow_and_update().clone();
        let mut own = BTreeSet::new();
        for (&index, home) in &homes {
            let Some(held) = held
                .get(&index)
                .filter(|held| held.holder == Some(self.self_index))
            else {
                continue;
            };
            own.insert(index);
            if !self.own.contains(&index) {
                tracing::info!(address = %home.address, reason = %held.reason, "this node holds the address now");
            }
        }
        for index in self.own.difference(&own) {
            if let Some(home) = homes.get(index) {
                let reason = held.get(index).map(|held| held.reason.to_string());
                tracing::info!(address = %home.address, reason, "this node holds the address no more");
            }
        }
        (self.known, self.own) = (homes, own);
    }

    async fn carry(&self, homes: &Homes, own: &BTreeSet<u32>) {
        if let Err(error) = self.try_carry(homes, own).await {
            tracing::warn!(error = %chain(&error), "ingress addresses on the interfaces");
        }
    }

    /// # Errors
    /// The first change that the kernel refused. The other changes are still applied.
    async fn try_carry(&self, homes: &Homes, own: &BTreeSet<u32>) -> Result<(), LinkError> {
        let standing = self.interfaces.standing().await?;
        let mut result = Ok(());
        for change in changes(homes, own, &standing) {
            let is_news = match change {
                Change::Carry(at, address) => !standing.addresses.contains(&(at, address)),
                _ => true,
            };
            if is_news {
                tracing::debug!(?change, "ingress");
            }
            result = result.and(self.interfaces.make(change).await);
        }
        result
    }

    /// A dead-node mark in the kernel outlives the agent. Clears it once the node responds, and keeps it if our own probes also find the node dead.
    fn take_marks_back(&mut self) {
        let rtt = self.sources.rtt.borrow_and_update().clone();
        let alive = self.sources.alive.borrow().clone();
        for node in self.stale.clone() {
            if alive.get(&node) == Some(&false) {
                self.stale.remove(&node);
            } else if rtt.contains_key(&node) {
                self.stale.remove(&node);
                if let Err(error) = self.liveness.mark(node, true) {
                    tracing::warn!(node, error = %chain(&error), "an old mark stays");
                }
            }
        }
    }
}
