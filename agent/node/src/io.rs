//! The node's own files in the state directory, and what it reads from the kernel.

pub mod cards;
pub mod dynamic_ports;
pub mod ledger;
pub mod local_networks;
pub mod nat;
pub mod seen;
pub mod sockets;
