//! The rules of floating IPs, as pure functions without clocks or sockets.
//!
//! - [`address_plan`]: which addresses and routes to add or remove;
//! - [`announce`]: the packets that announce an address, and when they are sent;
//! - [`dsr_check`]: whether packets with another node's source address arrive;
//! - [`placement`]: the interface for each address;
//! - [`status`]: the active node of each address, for `skep floating-ip ls`.

pub(crate) mod address_plan;
pub(crate) mod announce;
pub(crate) mod dsr_check;
pub mod placement;
pub mod status;
