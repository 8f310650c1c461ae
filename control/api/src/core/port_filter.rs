//! The filters `publish` and `expose` of `docker ps`. The Engine cannot apply them, because it does not know
//! the ports of containers on overlays (`host_ports.rs`).

use std::ops::RangeInclusive;

use serde_json::Value;

use super::filter::Filters;

/// Each filter's key, and the field of a listed port that it tests.
const FIELDS: [(&str, &str); 2] = [("publish", "PublicPort"), ("expose", "PrivatePort")];

/// Selects the containers that have a port in any of the ranges, as the Engine does.
#[derive(Debug)]
pub struct PortFilter(Vec<PortRange>);

#[derive(Debug)]
struct PortRange {
    field: &'static str,
    numbers: RangeInclusive<u64>,
    protocol: String,
}

impl PortFilter {
    /// Moves the port filters out of `filters`. Returns `None` and changes nothing if there are none, or if
    /// one is invalid. The Engine then reports the error.
    pub fn take(filters: &mut Filters) -> Option<Self> {
        let mut ranges = Vec::new();
        for (key, field) in FIELDS {
            for text in filters.get(key) {
                ranges.push(parse(field, text)?);
            }
        }
        if ranges.is_empty() {
            return None;
        }
        for (key, _) in FIELDS {
            filters.take(key);
        }
        Some(Self(ranges))
    }

    /// Whether an element of the container list matches.
    pub fn matches(&self, container: &Value) -> bool {
        let mut ports = container["Ports"].as_array().into_iter().flatten();
        ports.any(|port| self.0.iter().any(|range| range.contains(port)))
    }
}

impl PortRange {
    fn contains(&self, port: &Value) -> bool {
        let number = port[self.field].as_u64();
        port["Type"] == self.protocol && number.is_some_and(|number| self.numbers.contains(&number))
    }
}

/// Parses `PORT[-PORT][/PROTOCOL]`.
fn parse(field: &'static str, text: &str) -> Option<PortRange> {
    let (numbers, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
    let (first, last) = (first.parse::<u16>().ok()?, last.parse::<u16>().ok()?);
    (first <= last && matches!(protocol, "tcp" | "udp" | "sctp")).then(|| PortRange {
        field,
        numbers: u64::from(first)..=u64::from(last),
        protocol: protocol.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn any_port_in_any_range_matches() {
        let container = json!({"Ports": [{"PrivatePort": 80, "PublicPort": 8080, "Type": "tcp"}]});
        for (text, expected) in [
            (r#"{"publish":["8080"]}"#, Some(true)),
            (r#"{"publish":["80"]}"#, Some(false)),
            (r#"{"publish":["8080/udp"]}"#, Some(false)),
            (r#"{"publish":["1"],"expose":["70-90/tcp"]}"#, Some(true)),
            (r#"{"publish":["8080","8080:80"]}"#, None),
            (r#"{"name":["web"]}"#, None),
        ] {
            let mut filters = Filters::parse_any(text).unwrap();
            let filter = PortFilter::take(&mut filters);
            assert_eq!(
                filter.map(|filter| filter.matches(&container)),
                expected,
                "{text}"
            );
            assert_eq!(filters == Filters::default(), expected.is_some(), "{text}");
        }
    }
}
