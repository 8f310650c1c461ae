//! Parses `--since`, `--until` and similar times (Unix seconds or a date).
//! `control/model/src/duration.rs` parses durations (`1m30s`).

use skep_model::Timestamp;

/// Parses Unix seconds with an optional fraction. Docker clients convert the user's input to this format.
pub fn parse_timestamp(text: &str) -> Option<Timestamp> {
    if let Ok(time) = text.parse::<jiff::Timestamp>() {
        let nanoseconds = time
            .as_nanosecond()
            .clamp(Timestamp::MIN.into(), Timestamp::MAX.into());
        return Timestamp::try_from(nanoseconds).ok();
    }
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let seconds: i64 = seconds.parse().ok()?;
    let digits: String = fraction.chars().chain("000000000".chars()).take(9).collect();
    let nanoseconds: i64 = digits.parse().ok()?;
    // Out-of-range times saturate.
    Some(seconds.saturating_mul(1_000_000_000).saturating_add(nanoseconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_client_timestamps() {
        assert_eq!(parse_timestamp("1700000000"), Some(1_700_000_000_000_000_000));
        assert_eq!(
            parse_timestamp("1700000000.000000012"),
            Some(1_700_000_000_000_000_012)
        );
        assert_eq!(
            parse_timestamp("2023-11-14T22:13:20Z"),
            Some(1_700_000_000_000_000_000)
        );
        assert_eq!(parse_timestamp("32472144000.000000000"), Some(Timestamp::MAX));
        assert_eq!(parse_timestamp("2999-01-01T00:00:00Z"), Some(Timestamp::MAX));
        assert_eq!(parse_timestamp("yesterday"), None);
    }
}
