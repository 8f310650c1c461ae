//! The rules of floating IPs, as pure functions without clocks or sockets.
//!
//! - [`home`]: which interface of this node an address belongs on;
//! - [`announce`]: the packets that announce an address, and when they are sent;
//! - [`anycast`]: when this node withdraws its BGP routes;
//! - [`carry`]: which addresses and routes to add or remove;
//! - [`ended`]: this node's ended tasks, which other nodes must stop using at once;
//! - [`foreign`]: whether packets with another node's source address arrive;
//! - [`shown`]: the active node of each address, for `skep floating-ip ls`.

pub(crate) mod address_plan;
pub(crate) mod announce;
pub(crate) mod dsr_check;
pub mod ended_tasks;
pub mod status;
