//! Manages ingress addresses on this node; the submodules make all decisions. `probe/src/core/lease.rs` decides which node holds an
//! address, and `ingress/core/home.rs` chooses the interface. A takeover runs `ingress/io/sink.rs`, then `ingress/io/caretaker.rs`.
//!
//! The leases of [`skep_probe`] decide who holds an address. The immediate effects (the kernel's map of holders, ARP) happen on the
//! probes' thread, in [`io::sink`]. Slower work (the address on the interface, the hook, log lines) happens in a separate task,
//! [`io::caretaker`], which reads the holders from a watch channel.
//!
//! - [`core`]: pure functions: which interface an address belongs on, ARP packets and their schedule, ended tasks;
//! - [`io`]: raw sockets, rtnetlink, the hook, the sink of the probes.

pub mod core;
pub mod io;

use std::collections::BTreeMap;

use nix::sys::socket::LinkAddr;

use crate::ingress::core::home::Homes;

/// Where this node would carry each address.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct LocalIngress {
    pub homes: Homes,
    /// By index of the interface: where raw packets are sent to.
    pub devices: BTreeMap<u32, LinkAddr>,
}
