//! Formats a point in time for users.

use jiff::Timestamp;

/// Unix seconds as RFC 3339. A value outside the calendar is shown as a number.
pub fn format_time(unix_s: i64) -> String {
    Timestamp::from_second(unix_s).map_or_else(|_| unix_s.to_string(), |at| at.to_string())
}
