//! Pure functions that limit callers.

pub mod framing;
pub mod joins;
pub mod strangers;
