//! The inputs of the lease logic: the current time, the set of live nodes, and whether this node can hold an
//! address.

use std::time::Duration;

use crate::core::detector::FailureDetector;

/// The result of asking the local network whether another host uses an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressProbe {
    Answered,
    Unanswered,
    /// The probe could not be sent, or the answers could not be read.
    Failed,
}

/// The host state that the leases depend on.
pub trait Environment {
    /// Whether this node may take the address now: the interface exists and has carrier. `alone` means that
    /// it would have no majority. This node must then also confirm that it is still connected.
    fn may_hold(&mut self, index: u32, alone: bool) -> bool;
    /// Whether the user allows a node to hold the address without a majority.
    fn allows_minority(&self, index: u32) -> bool;
    /// Sends an ARP probe or a neighbour solicitation for the address. Returns whether another host has
    /// answered since the last call.
    fn probe_address(&mut self, index: u32) -> AddressProbe;
    /// The wall clock, for messages to users. No decision depends on it.
    fn unix_ms(&self) -> u64;
}

/// The inputs of one step of the lease logic.
pub struct Context<'a> {
    pub now: Duration,
    pub detector: &'a FailureDetector,
    pub environment: &'a mut dyn Environment,
}
