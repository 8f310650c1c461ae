//! The I/O for floating IPs. `address_reconciler.rs` adds addresses to interfaces, and `provider.rs` moves
//! them in clouds. At a takeover, `probe_sink.rs` sends ARP and updates the kernel's maps. `router_check.rs`
//! checks the router, and `dsr_check.rs` tests mode `dsr`.

pub mod address_reconciler;
pub mod anycast;
pub mod dsr_check;
pub mod hook;
pub mod interfaces;
pub mod probe_sink;
pub mod provider;
pub mod raw_socket;
pub mod router_check;
