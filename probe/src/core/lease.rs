//! Leases ensure that only one node holds an ingress address at a time. `lease/observer.rs` sets how long a lease lasts.
//! `lease/owner.rs` decides which node gets an address and when another node takes over.
//!
//! Nodes agree on the holder without the managers. The functions here take the time and the messages as arguments.
//!
//! The holder keeps sending claims to the *observers*, the nodes that vote on the address. An observer grants the address to one node
//! at a time. A grant lasts for [`LEASE`] from the receipt of the claim. A node holds the address while it has unexpired grants from a
//! majority of the observers. The holder counts its lease from the *sending* of its claims, and subtracts [`MARGIN`]. It therefore
//! lets go before the grants expire, even if packets are lost or late. Any two majorities share an observer, so two nodes never hold
//! the address at once. Clocks need not show the same time, but must run at the same speed.
//!
//! An observer forgets its grants when it restarts. For one lease period, it then accepts only renewals. The renewed grant must date
//! from before the restart and must still be valid. A newly appointed observer also waits for one lease period, because grants of the
//! old observers may still be valid. During that period, it grants the address only to the current holder.
//!
//! With only **two observers**, there is no majority when one is gone. The remaining node may then hold the address alone, if it can
//! confirm that it is still connected ([`World::may_hold`]). If both nodes hold the address, the lower-ranked node gives up as soon as
//! they hear each other.
//!
//! Changing the observers is safe if the majorities of the old and the new set share an observer. It is also safe if the old holder
//! and the new claimant both reach some node. The reason is that every node adopts the newest configuration (epoch) that it hears of.
//!
//! - [`observer`] records which node an observer has granted an address to.
//! - [`owner`] claims an address and hands it over, on a node that may hold it.
//! - [`known`] tracks the current holder, on every node.
//! - [`address`] combines the three for one address.

pub mod address;
pub mod known;
pub mod observer;
pub mod owner;
mod world;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::core::held::Held;
use crate::core::judge::Judge;
use crate::core::message::{Part, Tenure};
use crate::core::watched::Lease;
use address::Address;
pub use observer::LEASE;
pub use owner::MARGIN;
pub use world::{Around, World};

/// All leases, as one node takes part in them.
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

    /// Takes over what the managers committed. Newer epochs that other nodes told of stay.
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
    pub fn receive(&mut self, from: u32, part: &Part, around: &mut Around<'_>) {
        let index = match part {
            Part::Claim(claim) => claim.index,
            Part::Answer(answer) => answer.index,
            Part::Config(lease) => lease.index,
            Part::Transfer { index, .. }
            | Part::Refuse { index }
            | Part::Release { index, .. }
            | Part::Holder { index, .. } => *index,
            Part::Missed(_) | Part::Withdrawn { .. } => return,
        };
        if let Some(address) = self.addresses.get_mut(&index) {
            address.receive(from, part, around);
        }
    }

    /// Does whatever is due.
    pub fn poll(&mut self, around: &mut Around<'_>) {
        self.addresses
            .values_mut()
            .for_each(|address| address.poll(around));
    }

    /// When [`Leases::poll`] has something to do next.
    pub fn next_due(&self, judge: &Judge) -> Option<Duration> {
        let addresses = self.addresses.values();
        addresses.filter_map(|address| address.next_due(judge)).min()
    }

    /// From now on this node hands over what it holds, and takes nothing.
    pub fn stop(&mut self) {
        self.stopping = true;
        self.addresses.values_mut().for_each(Address::stop);
    }

    /// Takes the messages to send, each with its receiver.
    pub fn take_out(&mut self) -> Vec<(u32, Part)> {
        let addresses = self.addresses.values_mut();
        addresses
            .flat_map(|address| std::mem::take(&mut address.out))
            .collect()
    }

    /// The addresses whose holder or whose end of this node's hold has changed, each with these two values.
    pub fn take_changed(&mut self) -> Vec<(u32, Held, Option<Duration>)> {
        let changed = |(index, address): (&u32, &mut Address)| {
            let held = address.take_changed()?;
            Some((*index, held, address.own_until()))
        };
        self.addresses.iter_mut().filter_map(changed).collect()
    }

    /// Marks all addresses as changed, so that a listener that missed a change gets it again.
    pub fn repeat(&mut self) {
        self.addresses.values_mut().for_each(Address::repeat);
    }

    /// Who holds what.
    pub fn held(&self) -> BTreeMap<u32, Held> {
        let held = |(index, address): (&u32, &Address)| (*index, address.held());
        self.addresses.iter().map(held).collect()
    }

    /// What this node holds itself.
    pub fn own(&self) -> BTreeMap<u32, Tenure> {
        let own = |(index, address): (&u32, &Address)| Some((*index, address.own_tenure()?));
        self.addresses.iter().filter_map(own).collect()
    }

    #[cfg(test)]
    pub fn address(&self, index: u32) -> Option<&Address> {
        self.addresses.get(&index)
    }
}
