//! The pure functions of the DNS server. `core/answer.rs` looks names up, and `core/message.rs` writes replies. `core/cache.rs` and
//! `core/replies.rs` cache answers, and `core/upstreams.rs` parses resolv.conf. `core/authority.rs` answers clients outside the swarm,
//! and `core/quota.rs` limits their queries. Callers pass in the time and random numbers.

pub mod answer;
pub mod authority;
pub mod cache;
pub mod message;
pub mod quota;
pub mod replies;
pub mod upstreams;
