//! The pure functions of the DNS server. Callers pass in the time and random numbers.
//!
//! - `lookup` looks names up, and `egress` applies a container's egress rules.
//! - `violation` names the rules that refuse a query.
//! - `message` parses queries and writes replies.
//! - `reply_cache` caches this server's replies.
//! - `route` chooses where a query is forwarded, and `relay` inspects the forwarded messages.
//! - `bypass` recognizes the responses of Docker's resolver that ignore isolation.
//! - `resolv_conf` finds the upstream servers.
//! - `external_quota` limits the queries of clients outside the swarm.

pub(crate) mod bypass;
pub mod egress;
pub(crate) mod external_quota;
pub mod lookup;
pub(crate) mod message;
pub(crate) mod relay;
pub(crate) mod reply_cache;
pub mod resolv_conf;
pub(crate) mod route;
pub mod violation;
