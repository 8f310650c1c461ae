//! Probes: small UDP packets by which nodes notice that another node is dead, and agree on who holds an ingress address.
//! `core/judge/patience.rs` decides how soon a dead node is noticed, and `core/lease/owner.rs` decides who gets an address and when.
//!
//! A dead node is noticed in two ways: quickly by these probes, and slowly by the managers. Probes move no task. A node is marked when
//! several peers miss it. Look-ups skip its tasks until it answers again. Marks are each node's own opinion and are not stored
//! anywhere. Leases need no manager either: the managers only say who may hold an address and which nodes vote.
//!
//! - [`core::message`]: the bytes of a datagram, signed with the swarm's key ([`core::keys`]). Every datagram is a
//!   probe, and may carry more;
//! - [`core::judge`]: who is alive, by the datagrams heard, and by their absence;
//! - [`core::lease`]: who holds an address;
//! - [`core::withdrawn`]: which tasks their own nodes say have ended;
//! - [`core::node`]: all of it behind one clock, an outbox and a list of events;
//! - [`io::socket`]: the handle: it starts the thread, whose findings can be read from watch channels;
//! - [`io::thread`]: the thread that sends, receives and waits, with high priority ([`io::priority`]). It learns from a
//!   watch channel what to watch, and tells findings to the [`Sink`] before anything else.

pub mod core;
pub mod io;
#[cfg(test)]
mod simulation;

pub use core::held::{Held, Reason};
pub use core::keys::Keys;
pub use core::trouble::{Silence, Trouble};
pub use core::watched::{Lease, Peer, Watched};
pub use io::sink::Sink;
pub use io::socket::{DEFAULT_PORT, Probe, ProbeConfig, ProbeError, start};
