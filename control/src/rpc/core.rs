//! Pure functions that limit callers who have no certificate yet.

pub mod joins;
pub mod strangers;
