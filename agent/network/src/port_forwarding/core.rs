//! Decides how this host forwards published ports to other hosts during a migration from Docker Swarm.
//! `agent/migrate-common/src/port_forwarding.rs` applies it.
//!
//! - [`table`]: the forwarding table, which all hosts share.
//! - [`host`]: this host's copy of the table, and the connection marks.
//! - [`targets`]: chooses the hosts that get the connections, based on health checks.
//! - [`rules`]: the text of the nftables table, and the routes for replies.
//! - [`mesh`]: the changes to the data plane of a migrated host.

pub mod host;
pub(crate) mod mesh;
pub mod rules;
pub mod table;
pub mod targets;
