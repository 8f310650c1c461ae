//! Limits for callers that have no certificate yet, as pure functions.

pub mod joins;
pub mod strangers;
