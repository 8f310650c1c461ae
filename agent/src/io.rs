//! The agent's access to Docker, files and the host, with one file for each external system.
//!
//! - [`blocking`]: keeps work that blocks off the async threads.
//! - [`cards`]: which network cards had this node's addresses, on disk.
//! - [`checked`]: files that must survive a crash.
//! - [`docker`]: the node's Docker Engine.
//! - [`ledger`]: the assignments on disk.
//! - [`local_networks`]: the networks that this node has besides the swarm's.
//! - [`memory`]: gives unused memory back to the kernel, and forbids core dumps.
//! - [`old_swarm`]: removes what Docker's own Swarm mode leaves on the host.
//! - [`seen`]: the newest Raft index that this node heard of, on disk.
//! - [`sockets`]: a container's TCP sockets.
//! - [`nat`]: detects and stores that this node is behind one-to-one NAT.
//! - [`system`]: host facts: interfaces, names, capabilities.
//! - [`systemd`]: starts and stops units.
//! - [`task_files`]: a task's files, such as its secrets and configs.
//! - [`web`]: HTTP requests to servers outside the swarm.

pub mod blocking;
pub mod cards;
pub mod checked;
pub mod docker;
pub mod dynamic_ports;
pub mod ledger;
pub mod local_networks;
pub mod memory;
pub mod nat;
pub mod old_swarm;
pub mod seen;
pub mod sockets;
pub mod system;
pub mod systemd;
pub mod task_files;
pub mod web;
