//! Manages ingress addresses on this node. An ingress address moves to another node when the node that holds it dies.
//! `probe/src/core/lease.rs` decides which node holds an address, and `ingress/core/home.rs` chooses the interface.
//!
//! A takeover has two parts. First, [`io::sink`] updates the kernel's map of holders and sends ARP, on the thread of [`skep_failover`].
//! Then [`io::caretaker`] adds the address to the interface and writes the log. The caretaker is a separate task, and
//! reads the holders from a watch channel. In clouds, [`io::provider`] also moves the address through the provider's API.
//!
//! - [`core`]: pure functions: which interface an address belongs on, ARP packets and their schedule, ended tasks;
//! - [`io`]: raw sockets, rtnetlink, the hook, the sink of the probes.

pub mod core;
pub mod io;

use std::collections::BTreeMap;

use nix::sys::socket::LinkAddr;

use crate::core::floating_ips::Homes;

/// Where this node would carry each address.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct LocalIngress {
    pub homes: Homes,
    /// By index of the interface: where raw packets are sent to.
    pub devices: BTreeMap<u32, LinkAddr>,
}
