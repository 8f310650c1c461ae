//! Leases ensure that only one node holds a floating IP at a time. `lease/granting.rs` sets how long a
//! lease lasts. `lease/claiming.rs` decides which node gets an address and when another node takes over.
//!
//! Nodes agree on the holder without the managers. The functions here take the time and the messages as
//! arguments.
//!
//! The holder keeps sending claims to the *observers*, the nodes that vote on the address. An observer grants
//! the address to one node at a time. A grant lasts for [`LEASE`] from the receipt of the claim. A node holds
//! the address while it has unexpired grants from a majority of the observers. The holder counts its lease
//! from the *sending* of its claims, and subtracts `MARGIN`. It therefore gives up the address before the
//! grants expire, even if packets are lost or late. Any two majorities share an observer, so two nodes never
//! hold the address at once. Clocks need not show the same time, but must run at the same speed.
//!
//! An observer forgets its grants when it restarts. For one lease period, it then accepts only renewals. The
//! renewed grant must date from before the restart and must still be valid. A newly appointed observer also
//! waits for one lease period, because grants of the old observers may still be valid. During that period, it
//! grants the address only to the current holder.
//!
//! With only **two observers**, there is no majority when one is gone. The remaining node may then hold the
//! address alone, if it can confirm that it is still connected ([`Environment::may_hold`]). If both nodes
//! hold the address, the lower-ranked node gives up as soon as they reach each other.
//!
//! Changing the observers is safe if any majority of the old set shares an observer with any majority of the
//! new set. It is also safe if the old holder and the new claimant can both reach the same node, because
//! every node adopts the newest configuration (epoch) that it receives.
//!
//! A **recovery** of the swarm replaces lost observers without such a majority. While stale nodes may still
//! use the old observers, the new ones keep sending them the configuration. An owner then claims the address
//! only if no host answers for it, and the holder gives it up as soon as one does. Lost hosts can return at
//! any later time, so the holder keeps probing, and tells the other nodes when it finds one.
//!
//! If the user allows a **minority** to hold an address, an owner that has lost the majority takes it without
//! grants, under the same two conditions. It keeps claiming, and yields to any holder that has a majority.
//!
//! - [`granting`] records which node an observer has granted an address to.
//! - [`claiming`] claims an address and hands it over, on a node that may hold it.
//! - [`holder_state`] tracks the current holder, on every node.
//! - [`conflicts`] detects other hosts that answer for the address.
//! - [`address`] combines these for one address.

pub mod address;
pub mod claiming;
mod conflicts;
mod environment;
pub mod granting;
pub mod holder_state;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::core::detector::FailureDetector;
use crate::core::lease_status::LeaseStatus;
use crate::core::message::{Part, Tenure};
use crate::core::probe_spec::Lease;
use address::Address;
pub use environment::{AddressProbe, Context, Environment};
pub use granting::LEASE;

/// One node's state for all leases.
#[derive(Debug)]
pub struct Leases {
    me: u32,
    started: Duration,
    stopping: bool,
    addresses: BTreeMap<u32, Address>,
}

impl Leases {
    pub fn new(me: u32, started: Duration) -> Self {
        Self {
            me,
            started,
            stopping: false,
            addresses: BTreeMap::new(),
        }
    }

    /// Applies the managers' configuration, unless this node has already received a newer epoch from another
    /// node.
    pub fn set(&mut self, leases: &[Lease], now: Duration) {
        let listed = |index: &u32| leases.iter().any(|lease| lease.index == *index);
        self.addresses.retain(|index, _| listed(index));
        for lease in leases {
            match self.addresses.get_mut(&lease.index) {
                Some(address) => address.adopt(lease, now),
                None => {
                    let address = Address::new(self.me, lease.clone(), self.started, now, self.stopping);
                    self.addresses.insert(lease.index, address);
                }
            }
        }
    }

    /// Handles one part of another node's message. Parts that are not about leases are ignored.
    pub fn receive(&mut self, from: u32, part: &Part, context: &mut Context<'_>) {
        let index = match part {
            Part::Claim(claim) => claim.index,
            Part::ClaimResponse(response) => response.index,
            Part::Config(lease) => lease.index,
            Part::Transfer { index, .. }
            | Part::Refuse { index }
            | Part::Conflict { index }
            | Part::Release { index, .. }
            | Part::Holder { index, .. } => *index,
            Part::Suspected(_) | Part::Withdrawn { .. } => return,
        };
        if let Some(address) = self.addresses.get_mut(&index) {
            address.receive(from, part, context);
        }
    }

    /// Runs the actions that are due.
    pub fn poll(&mut self, context: &mut Context<'_>) {
        self.addresses
            .values_mut()
            .for_each(|address| address.poll(context));
    }

    /// When [`Leases::poll`] has something to do next.
    pub fn next_due(&self, detector: &FailureDetector) -> Option<Duration> {
        let addresses = self.addresses.values();
        addresses.filter_map(|address| address.next_due(detector)).min()
    }

    /// Starts to hand over all addresses, and stops claiming new ones.
    pub fn stop(&mut self) {
        self.stopping = true;
        self.addresses.values_mut().for_each(Address::stop);
    }

    /// Returns the configurations that stale nodes need, each with its receiver.
    pub fn configs_for_stale_nodes(&self) -> Vec<(u32, Part)> {
        let addresses = self.addresses.values();
        addresses.flat_map(Address::configs_for_stale_nodes).collect()
    }

    /// Returns a report for each address for which another host answers this node's probes.
    pub fn conflict_reports(&self) -> Vec<Part> {
        let addresses = self.addresses.values();
        addresses.filter_map(Address::conflict_report).collect()
    }

    /// Takes the messages to send, each with its receiver.
    pub fn take_outbox(&mut self) -> Vec<(u32, Part)> {
        let addresses = self.addresses.values_mut();
        addresses
            .flat_map(|address| std::mem::take(&mut address.outbox))
            .collect()
    }

    /// Returns the addresses that have changed since the last call. Each entry has the address's holder, and
    /// the time when this node's lease expires, if any.
    pub fn take_changed(&mut self) -> Vec<(u32, LeaseStatus, Option<Duration>)> {
        let changed = |(index, address): (&u32, &mut Address)| {
            let status = address.take_changed()?;
            Some((*index, status, address.own_until()))
        };
        self.addresses.iter_mut().filter_map(changed).collect()
    }

    /// Marks all addresses as changed, so that a listener that missed a change gets it again.
    pub fn mark_changed(&mut self) {
        self.addresses.values_mut().for_each(Address::mark_changed);
    }

    /// The holder of each address.
    pub fn statuses(&self) -> BTreeMap<u32, LeaseStatus> {
        let status = |(index, address): (&u32, &Address)| (*index, address.status());
        self.addresses.iter().map(status).collect()
    }

    /// The addresses that this node holds.
    pub fn own_tenures(&self) -> BTreeMap<u32, Tenure> {
        let own = |(index, address): (&u32, &Address)| Some((*index, address.own_tenure()?));
        self.addresses.iter().filter_map(own).collect()
    }

    #[cfg(test)]
    pub fn address(&self, index: u32) -> Option<&Address> {
        self.addresses.get(&index)
    }
}
