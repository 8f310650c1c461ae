//! Parses durations in Go's format, such as `1m30s`, for labels, commands and filters.

use crate::{Nanos, SECOND};

/// The units of Go's `time.ParseDuration`, in nanoseconds.
const GO_UNITS: &[(&str, Nanos)] = &[
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("μs", 1_000),
    ("ms", 1_000_000),
    ("s", SECOND),
    ("m", 60 * SECOND),
    ("h", 3600 * SECOND),
];
/// The units that Skep's commands and labels accept in addition to Go's. A day has 24 hours.
const EXTRA_UNITS: &[(&str, Nanos)] = &[("min", 60 * SECOND), ("d", 86_400 * SECOND)];

/// Parses a duration. Returns `None` if the text is not a duration or is negative.
pub fn parse(text: &str) -> Option<Nanos> {
    parse_with(text, EXTRA_UNITS)
}

/// Like [`parse`], but only with Go's units, for values that Docker or Traefik define.
pub fn parse_go(text: &str) -> Option<Nanos> {
    parse_with(text, &[])
}

fn parse_with(text: &str, extra_units: &[(&str, Nanos)]) -> Option<Nanos> {
    if text == "0" {
        return Some(0);
    }
    let mut total: Nanos = 0;
    let mut rest = text;
    while !rest.is_empty() {
        let end = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let (number, tail) = rest.split_at(end);
        let unit_len = tail.find(|c: char| !c.is_alphabetic()).unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(unit_len);
        let (_, nanos) = GO_UNITS
            .iter()
            .chain(extra_units)
            .find(|(name, _)| *name == unit)?;
        total = total.checked_add(multiply(number, *nanos)?)?;
        rest = tail;
    }
    (!text.is_empty()).then_some(total)
}

/// Multiplies a decimal number by a unit, and rounds down. Uses integers, because floats would make `4.1m`
/// one nanosecond too short.
fn multiply(number: &str, unit: Nanos) -> Option<Nanos> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let whole: Nanos = match whole {
        "" if !fraction.is_empty() => 0,
        _ => whole.parse().ok()?,
    };
    let mut fraction_nanos = 0;
    for digit in fraction.chars().rev() {
        fraction_nanos = (fraction_nanos + Nanos::from(digit.to_digit(10)?) * unit) / 10;
    }
    whole.checked_mul(unit)?.checked_add(fraction_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_go_durations() {
        let good = [
            ("0", 0),
            ("30s", 30_000_000_000),
            ("1m30s", 90_000_000_000),
            ("1.5h", 5_400_000_000_000),
            ("4.1m", 246_000_000_000),
            (".25s", 250_000_000),
            ("1.s", 1_000_000_000),
            ("250ms", 250_000_000),
            ("10us", 10_000),
            ("7ns", 7),
        ];
        for (text, nanos) in good {
            assert_eq!(parse(text), Some(nanos), "{text}");
            assert_eq!(parse_go(text), Some(nanos), "{text}");
        }
        for bad in ["", "5", "s", ".s", "-1s", "1d", "1m 2s", "1..5s", "999999999h"] {
            assert_eq!(parse_go(bad), None, "{bad}");
        }
    }

    #[test]
    fn skep_also_accepts_days() {
        assert_eq!(parse("7d"), parse_go("168h"));
        assert_eq!(parse("1.5d30min"), Some(131_400_000_000_000));
        assert_eq!(parse("1w"), None);
    }
}
