//! The gateway's logic as pure functions, which use no clock, randomness, file or socket. In reading order:
//! - `proxy_protocol` parses a load balancer's header. `deny_list` holds the banned clients.
//! - `request_validation` refuses ambiguous requests. `request_target` percent-encodes request targets.
//!   `forwarding_headers` sets the forwarding headers.
//! - `load_balancing` chooses a task. `compression` chooses the responses to compress. `eviction` chooses
//!   what a full gateway evicts.

pub mod compression;
pub mod deny_list;
pub mod eviction;
pub mod forwarding_headers;
pub mod load_balancing;
pub mod proxy_protocol;
pub mod request_target;
pub mod request_validation;
