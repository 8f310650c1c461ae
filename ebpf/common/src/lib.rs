//! Definitions that the eBPF programs and user space share. They include the list of [`maps`], the layouts
//! of their entries, a layout version, and a few functions that both sides must agree on ([`hash`],
//! [`rendezvous_hash`], [`flow_state`]).
//!
//! Every type is `repr(C)` without implicit padding, so it can be a map key. Numbers in network byte order
//! carry the suffix `_be`. Raise [`LAYOUT`] when you change a type, so that the changed maps are pinned in a
//! new directory.
//!
//! # Invariants
//!
//! - [`maps`] is the only list of maps. The programs define their maps from it, and the loader opens them
//!   with its types.
//! - A [`DropReason`] keeps its number and its name, and has a slot in the map of drop counters.
//! - A hash depends only on its arguments, so all nodes rank the tasks of a connection alike.
#![no_std]

mod address;
mod direct_path;
mod drop_reason;
mod flow;
mod flow_history;
mod flow_route;
mod flow_sample;
pub mod flow_state;
pub mod hash;
mod host_sockets;
pub mod map_spec;
pub mod maps;
mod marks;
mod mesh_header;
mod multicast;
mod policy;
mod published_ports;
pub mod rendezvous_hash;
mod source_ports;
mod tables;
mod uplink;
mod verdict;

pub use address::*;
pub use direct_path::*;
pub use drop_reason::DropReason;
pub use flow::*;
pub use flow_history::*;
pub use flow_route::*;
pub use flow_sample::*;
pub use host_sockets::*;
pub use marks::*;
pub use mesh_header::*;
pub use multicast::*;
pub use policy::*;
pub use published_ports::*;
pub use source_ports::*;
pub use tables::*;
pub use uplink::*;
pub use verdict::*;

/// Version of the layout of all maps; part of the pin directory's name.
pub const LAYOUT: u32 = 2;
