//! The label `skep.ingress.allow`, which lists who may connect to published ports.
//! `control/orchestrator/src/network/allow_list.rs` limits the lists and assigns them to nodes.

use ipnet::IpNet;

use crate::InvalidValue;
use crate::ip_networks::parse_networks;

/// The label that lists the networks which may connect. It can be set on a service or on the swarm.
pub const LABEL: &str = "skep.ingress.allow";
/// If a service has this label, an update that omits [`LABEL`] keeps the existing allow list. `skep migrate`
/// sets both labels.
pub const KEEP_LABEL: &str = "skep.ingress.allow.keep";
/// The value of [`LABEL`] that lets everybody connect.
pub const ALL: &str = "all";

/// Parses the networks in a label. An empty list means that everybody may connect. The error names the
/// invalid network.
pub fn parse(text: &str) -> Result<Vec<IpNet>, InvalidValue> {
    if text.trim() == ALL {
        return Ok(Vec::new());
    }
    parse_networks(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(text: &str) -> Vec<String> {
        let networks = parse(text).unwrap();
        networks.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn parses_lists() {
        assert_eq!(
            texts("10.0.0.0/8, 192.168.1.7,fd00::/8,10.0.0.0/8"),
            ["10.0.0.0/8", "192.168.1.7/32", "fd00::/8"]
        );
        assert_eq!(texts("0.0.0.0/0,::1"), ["0.0.0.0/0", "::1/128"]);
        assert!(texts("all").is_empty());
    }

    #[test]
    fn errors_name_the_value() {
        for (text, words) in [
            ("", "'' is not a network"),
            ("10.0.0.0/8,", "'' is not a network"),
            ("10.0.0.0/8,lan", "'lan' is not a network"),
            ("10.0.0.0/33", "'10.0.0.0/33' is not a network"),
            ("all,10.0.0.0/8", "'all' is not a network"),
            ("10.1.2.3/8", "write 10.0.0.0/8 or 10.1.2.3"),
            ("::ffff:10.0.0.1", "write it as IPv4"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(words), "{text}: {error}");
        }
        let many: Vec<String> = (0..=1024)
            .map(|n| format!("10.0.{}.{}", n >> 8, n & 255))
            .collect();
        assert!(
            parse(&many.join(","))
                .unwrap_err()
                .0
                .contains("the limit is 1024")
        );
        assert!(parse(&many[1..].join(",")).is_ok());
    }
}
