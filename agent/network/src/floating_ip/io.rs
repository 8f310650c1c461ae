//! The I/O for floating IPs. `address_reconciler.rs` adds addresses to interfaces, and `provider.rs` moves
//! them in clouds. At a takeover, `failover_actions.rs` sends ARP and updates the kernel's maps.
//! `router_check.rs` checks the router, and `dsr_check.rs` tests mode `dsr`. `address_probe.rs` finds other
//! hosts that use an address, and `conflict_check.rs` reports those that answer for an active one.

pub(crate) mod address_probe;
pub(crate) mod address_reconciler;
pub mod anycast;
pub(crate) mod conflict_check;
pub(crate) mod dsr_check;
pub(crate) mod failover_actions;
pub(crate) mod interface_addresses;
pub(crate) mod local_floating_ips;
pub(crate) mod provider;
pub(crate) mod provider_hook;
pub(crate) mod raw_socket;
pub(crate) mod router_check;
