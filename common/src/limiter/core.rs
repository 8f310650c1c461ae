//! The rules for sharing a limited number of connections among clients. These are pure functions that take
//! the time as an argument.

pub mod source;
pub mod table;
