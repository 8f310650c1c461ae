//! Pure functions that limit callers.

pub mod framing;
pub mod join_limiter;
pub mod unauthenticated;
