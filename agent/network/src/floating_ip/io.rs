//! The I/O for floating IPs. `address_reconciler.rs` adds addresses to interfaces, and `provider.rs` moves
//! them in clouds. At a takeover, `probe_sink.rs` sends ARP and updates the kernel's maps. `router_check.rs`
//! checks the router, and `dsr_check.rs` tests mode `dsr`.

pub(crate) mod address_reconciler;
pub mod anycast;
pub(crate) mod dsr_check;
pub(crate) mod hook;
pub(crate) mod interfaces;
pub(crate) mod probe_sink;
pub(crate) mod provider;
pub(crate) mod raw_socket;
pub(crate) mod router_check;
