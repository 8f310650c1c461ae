//! Times and durations. Both are nanoseconds, as in the Engine API.

/// Unix time in nanoseconds.
pub type Timestamp = i64;
/// A duration in nanoseconds.
pub type Nanos = i64;

pub const SECOND: Nanos = 1_000_000_000;
