//! The parts of DNS that are pure functions: `core/answer.rs` looks names up, `core/message.rs` writes replies, `core/cache.rs` and
//! `core/replies.rs` keep answers, `core/upstreams.rs` reads resolv.conf. `core/authority.rs` answers clients outside the swarm, and
//! `core/quota.rs` limits their queries.
//!
//! Time and random numbers are arguments.

pub mod answer;
pub mod authority;
pub mod cache;
pub mod message;
pub mod quota;
pub mod replies;
pub mod upstreams;
