//! The pure functions of the DNS server. `core/lookup.rs` looks names up, and `core/message.rs` writes
//! replies. `core/upstream_cache.rs` and `core/reply_cache.rs` cache answers, and `core/resolv_conf.rs`
//! parses resolv.conf. `core/quota.rs` limits the queries of clients outside the swarm. `core/egress.rs`
//! applies egress rules. Callers pass in the time and random numbers.

pub mod egress;
pub mod lookup;
pub(crate) mod message;
pub(crate) mod quota;
pub(crate) mod reply_cache;
pub mod resolv_conf;
pub(crate) mod upstream_cache;
