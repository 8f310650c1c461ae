//! The pure functions of the DNS server. Callers pass in the time and random numbers.
//!
//! - `lookup` looks names up, and `egress` applies a container's egress rules.
//! - `message` parses queries and writes replies.
//! - `reply_cache` caches this server's replies, and `upstream_cache` caches the answers of other servers.
//! - `resolv_conf` finds the upstream servers.
//! - `external_quota` limits the queries of clients outside the swarm.

pub mod egress;
pub(crate) mod external_quota;
pub mod lookup;
pub(crate) mod message;
pub(crate) mod reply_cache;
pub mod resolv_conf;
pub(crate) mod upstream_cache;
