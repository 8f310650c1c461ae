//! The I/O for floating IPs. `caretaker.rs` adds addresses to interfaces, and `provider.rs` moves them in clouds. At a takeover, `sink.rs` sends ARP and updates the kernel's maps. `router.rs` checks the router, and `foreign.rs` tests mode `dsr`.

pub mod anycast;
pub mod caretaker;
pub mod foreign;
pub mod hook;
pub mod interfaces;
pub mod provider;
pub mod raw;
pub mod router;
pub mod sink;
