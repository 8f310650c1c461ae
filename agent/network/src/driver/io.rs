//! Serves Docker's calls (`socket.rs`, `handlers.rs`), and holds and stores the driver's state.
//! `local_networks.rs` and `bridge_classifier.rs` call the Engine, which handlers must never do.

pub(crate) mod bridge_classifier;
mod gwbridge_network;
pub(crate) mod handlers;
pub(crate) mod ipv6_default_route;
pub(crate) mod local_networks;
mod port_handover;
pub(crate) mod records_file;
pub(crate) mod socket;
pub(crate) mod state;
