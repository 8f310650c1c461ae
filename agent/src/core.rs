//! The agent's rules as pure functions, without clocks, random numbers, files or sockets.
//!
//! In reading order:
//! - [`desired`]: the assignments of this node.
//! - [`plan`]: the next step for each task, such as starting or stopping its container.
//! - [`listing`]: which containers in the Engine's list need an inspection.
//! - [`reports`]: which task states are reported to the managers.
//! - [`condition`]: the facts and problems that a node reports about itself.
//! - [`leftover`]: which files of tasks are no longer needed.
//! - [`autostart`]: which plain containers are started once the network is up.
//! - [`names`]: what the node's DNS answers.
//! - [`payloads`], [`resolv`], [`remap`]: files of a task, and their owners.
//! - [`setting`]: a setting, and where it comes from.
//! - [`sockets`]: which TCP connections a container has.
//! - [`backoff`]: how long to wait before the next try.
//! - [`causes`], [`time`]: format errors and times for users.
//! - [`room`]: whether the disk has room for what the node must store.
//! - [`role`]: the next step for the node's certificate and manager.
//! - [`address`]: which address a node joins a swarm with.
//! - [`card`]: which address replaces one that is gone.
//! - [`own_addresses`]: which addresses a member takes on a new host.
//! - [`nat`]: the public and the local address of a node behind one-to-one NAT.
//! - [`local_networks`]: which networks a node has besides the swarm's.

pub mod address;
pub mod autostart;
pub mod backoff;
pub mod card;
pub mod causes;
pub mod condition;
pub mod desired;
pub mod hosts;
pub mod leftover;
pub mod listing;
pub mod local_networks;
pub mod names;
pub mod nat;
pub mod own_addresses;
pub mod payloads;
pub mod plan;
pub mod remap;
pub mod reports;
pub mod resolv;
pub mod role;
pub mod room;
pub mod setting;
pub mod sockets;
pub mod time;
pub mod zones;

pub use skep_swarm::core::finding;
