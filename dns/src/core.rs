//! The pure functions of the DNS server. `core/answer.rs` looks names up, and `core/message.rs` writes replies. `core/cache.rs` and
//! `core/replies.rs` cache answers, and `core/upstreams.rs` parses resolv.conf. `core/quota.rs` limits the queries of clients
//! outside the swarm. Callers pass in the time and random numbers.

pub mod answer;
pub mod cache;
pub mod message;
pub mod quota;
pub mod replies;
pub mod upstreams;
