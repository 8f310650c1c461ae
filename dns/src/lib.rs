//! The DNS server of each node. Answers containers from a table of names, and forwards the rest unchanged.
//! `core/lookup.rs` looks names up, `agent/network/src/dns/core/container_table.rs` decides which names
//! exist, and `io/upstream.rs` has the timeouts for forwarding.
//!
//! The crate knows nothing of services or Raft: the agent passes in complete tables. The modules, in reading
//! order:
//! - [`table`]: the data that answers are built from;
//! - [`core`]: pure functions for lookups and messages;
//! - `query_handler`: turns the bytes of a query into the bytes of a reply, for UDP and TCP;
//! - `io`: UDP and TCP listeners, and the exchange with upstream servers;
//! - [`server`]: starts and stops the server;
//! - [`zones`] and [`external_server`]: the data and the server for clients outside the swarm.
//!
//! The server runs one async task for UDP and one for TCP, each with a limited number of child tasks. Both
//! read the table from a watch channel. A [`Handle`] serves more sockets, which the agent opens on the
//! loopback interface of each container.
//!
//! hickory-server answers outside clients (`zone_catalog.rs`), behind Skep's own listeners, which give each
//! client a fair share. For containers, the server uses only hickory's message format, because the names that
//! a container sees depend on the container and belong to no zone.
//!
//! # Invariants
//!
//! - The response of an upstream server is never cached, so one container cannot affect the answers of another.
//! - The [`Observer`] gets the addresses of a forwarded name before the container does. If it fails to admit
//!   them, the container gets SERVFAIL.
//! - Queries of clients outside the swarm are never forwarded, and run on a thread of their own.

pub mod core;
mod egress_observer;
pub mod external_server;
#[cfg(test)]
mod fuzz;
mod io;
mod metrics;
mod query_handler;
mod server;
mod table;
mod zone_catalog;
pub mod zones;

pub use self::core::bypass::Bypass;
pub use self::core::egress::Egress;
pub use self::core::violation::{Rule, Violation};
pub use egress_observer::{AnsweredQuery, Observer, ResolvedName};
pub use external_server::{ExternalServer, ListenStatus};
pub use io::tcp_framing::round_trip_tcp;
pub use io::upstream_socket::CONTAINER_QUERY_MARK;
pub use metrics::{Counts, Outcome};
pub use server::{Handle, Server, ServerError, Sockets};
pub use table::{Client, ContainerResolver, OwnNames, StartingTask, Table, Zone};
