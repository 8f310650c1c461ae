//! The rules for sharing a limited number of connections among clients. These are pure functions that take
//! the time as an argument.

pub mod client_address;
pub mod eviction;
