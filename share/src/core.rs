//! The rules as pure functions. Time is an argument.

pub mod source;
pub mod table;
