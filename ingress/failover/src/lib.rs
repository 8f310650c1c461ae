//! Probes: small UDP packets by which nodes notice that another node is dead, and agree on who holds a
//! floating IP. `core/detector/timeout.rs` decides how soon a dead node is noticed, and
//! `core/lease/claiming.rs` decides who gets an address and when.
//!
//! The probes detect a dead node quickly, and the managers detect it slowly. The probes never move tasks.
//! When several peers stop receiving from a node, that node is *marked* as dead. Lookups skip its tasks until
//! it responds again. Each node keeps its own marks, in memory only. Leases on addresses need no manager
//! either. The managers only configure which nodes may hold an address and which nodes vote.
//!
//! - [`core::message`] encodes a datagram, and signs it with the swarm's key ([`core::keys`]).
//! - [`core::detector`] decides which nodes are alive.
//! - [`core::lease`] decides which node holds an address.
//! - [`core::ended_tasks`] tracks the tasks that other nodes report as ended.
//! - [`core::state_machine`] combines these parts, with one clock, an outbox and a list of events.
//! - [`io::probe_handle`] starts the thread, and offers the results on watch channels.
//! - [`io::probe_loop`] sends and receives with high priority ([`io::thread_priority`]). The thread gets its
//!   configuration from a watch channel, and reports each result to the [`Sink`] first.
//!
//! # Invariants
//!
//! - A probe counts only if it is signed with one of the swarm's keys. A replayed probe does not make a dead
//!   node look alive.
//! - A holder's lease ends before the grants that it rests on. So two nodes never hold an address by a majority
//!   of the same observers. `core/lease.rs` lists the cases in which a node needs no majority.
//! - Clocks must run at the same speed, but need not show the same time.

mod core;
#[cfg(test)]
mod fuzz;
pub mod io;
#[cfg(test)]
mod simulation;

pub use self::core::detector::observers::observers_of;
pub use self::core::keys::Keys;
pub use self::core::lease::AddressProbe;
pub use self::core::lease_status::{LeaseStatus, Reason};
pub use self::core::path_fault::{PathFault, Silence};
pub use self::core::probe_spec::{Lease, Peer, ProbeSpec};
pub use io::callbacks::Sink;
pub use io::probe_handle::{DEFAULT_PORT, Probe, ProbeConfig, ProbeError, start};

/// The datagrams and who sends them, for the light nodes of `cargo xtask bench scale`.
pub mod protocol {
    pub use crate::core::detector::INTERVAL;
    pub use crate::core::detector::observers::observers;
    pub use crate::core::message::{Envelope, MAX_LEN, Message, Part};
}
