//! Callbacks that run as soon as a node is marked as dead or a floating IP changes its holder. They run
//! on the probes' own thread. `agent/network/src/floating_ip/io/failover_actions.rs` implements them.

use crate::core::lease::AddressProbe;
use crate::core::lease_status::LeaseStatus;

/// Callbacks on the probe thread. They must not block, because that delays all probes and leases.
pub trait Sink: Send + 'static {
    /// A peer was marked as dead, or is alive again.
    fn mark(&mut self, node: u32, alive: bool);

    /// A peer is marked as dead, but only its agent is down. Its kernel still forwards packets.
    fn silent(&mut self, node: u32);

    /// Neither a peer nor its host responds to this node, but the peer is not marked as dead. A call of
    /// [`Sink::mark`] or [`Sink::silent`] ends this state.
    fn unreachable(&mut self, _node: u32) {}

    /// Reports an address's holder, on every change and renewal. `own_until_ns` is the end of this node's
    /// lease (CLOCK_MONOTONIC), if it is the holder.
    fn lease(&mut self, index: u32, status: &LeaseStatus, own_until_ns: Option<u64>);

    /// Whether this node may take the address now: the interface exists and has carrier. With `alone`, the
    /// node must also confirm that it is still connected, because it would have no majority.
    fn may_hold(&mut self, index: u32, alone: bool) -> bool;

    /// Whether the user allows a node to hold the address without a majority.
    fn allows_minority(&self, _index: u32) -> bool {
        false
    }

    /// Sends an ARP probe or a neighbour solicitation for the address. Returns whether another host has
    /// answered since the last call.
    fn probe_address(&mut self, _index: u32) -> AddressProbe {
        AddressProbe::Failed
    }

    /// Runs about once a second, for periodic cleanup.
    fn tick(&mut self) {}
}
