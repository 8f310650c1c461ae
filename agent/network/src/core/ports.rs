//! Port numbers with their protocols: the ports that services and containers publish, and their text in nft
//! scripts and messages.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use skep_ebpf_loader::Protocol;
use skep_model::{Assignments, OpenEnum, PortConfig, Protocol as ModelProtocol, PublishMode};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Port {
    pub protocol: Protocol,
    pub number: u16,
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, protocol_name(self.protocol))
    }
}

/// A port of this node that is forwarded to one container. Each address family has its own record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortRecord {
    /// The IANA protocol number.
    pub protocol: u8,
    pub host_ip: IpAddr,
    pub host_port: u16,
    pub container_port: u16,
}

impl PortRecord {
    pub fn port(&self) -> Port {
        let is_udp = self.protocol == Protocol::Udp.number();
        Port {
            protocol: if is_udp { Protocol::Udp } else { Protocol::Tcp },
            number: self.host_port,
        }
    }
}

/// The protocol's name as nftables and Docker write it.
pub const fn protocol_name(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
    }
}

/// Converts the protocol of a port's spec. Returns `None` if the data plane does not support that protocol.
pub fn protocol_of(protocol: OpenEnum<ModelProtocol>) -> Option<Protocol> {
    match protocol.known()? {
        ModelProtocol::Tcp => Some(Protocol::Tcp),
        ModelProtocol::Udp => Some(Protocol::Udp),
        ModelProtocol::Sctp => None,
    }
}

/// The ports that every node serves on its own addresses. Ports that are tied to a floating IP are left out.
pub fn published_ports(assignments: &Assignments) -> BTreeSet<Port> {
    let services = assignments.published.values();
    services
        .filter(|service| service.floating_ip.is_none())
        .flat_map(|service| ports_in_mode(&service.ports, PublishMode::Ingress))
        .collect()
}

/// Returns the ports that `configs` publish in `mode`. Skips ports without a valid number, and protocols that
/// the data plane does not support.
pub fn ports_in_mode(configs: &[PortConfig], mode: PublishMode) -> impl Iterator<Item = Port> {
    let in_mode = configs.iter().filter(move |config| config.publish_mode == mode);
    in_mode.filter_map(|config| {
        Some(Port {
            protocol: protocol_of(config.protocol)?,
            number: u16::try_from(config.published_port)
                .ok()
                .filter(|&number| number != 0)?,
        })
    })
}

/// Joins consecutive port numbers into ranges such as `5000-5099`, for nft and for messages.
pub fn ranges(numbers: impl IntoIterator<Item = u16>) -> Vec<String> {
    let numbers: BTreeSet<u16> = numbers.into_iter().collect();
    let numbers: Vec<u16> = numbers.into_iter().collect();
    let text = |run: &[u16]| match run {
        [first, .., last] => format!("{first}-{last}"),
        single => single.iter().map(ToString::to_string).collect(),
    };
    numbers
        .chunk_by(|previous, next| previous + 1 == *next)
        .map(text)
        .collect()
}

/// Groups failed ports by cause, so that even thousands of ports need only one short message for each cause.
pub fn group_by_cause<C: Ord>(
    ports: impl IntoIterator<Item = (u16, C)>,
) -> impl Iterator<Item = (String, C)> {
    const MAX_LISTED_RANGES: usize = 10;
    let mut causes: BTreeMap<C, Vec<u16>> = BTreeMap::new();
    for (number, cause) in ports {
        causes.entry(cause).or_default().push(number);
    }
    causes.into_iter().map(|(cause, numbers)| {
        let mut ranges = ranges(numbers);
        if ranges.len() > MAX_LISTED_RANGES {
            ranges.truncate(MAX_LISTED_RANGES);
            ranges.push("...".to_string());
        }
        (ranges.join(","), cause)
    })
}

/// Lists ports for a message, as in `80,443/tcp and 53/udp`. Returns `None` if there are none.
pub fn describe(ports: &BTreeSet<Port>) -> Option<String> {
    let groups = group_by_cause(
        ports
            .iter()
            .map(|port| (port.number, protocol_name(port.protocol))),
    );
    let texts = Vec::from_iter(groups.map(|(numbers, protocol)| format!("{numbers}/{protocol}")));
    (!texts.is_empty()).then(|| texts.join(" and "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_ports_are_summarized() {
        let ports = (50_000..=u16::MAX)
            .chain([80, 80, 443])
            .map(|port| (port, "busy"));
        let scattered = (1..1000).map(|port| (2 * port, "full"));
        let texts: Vec<_> = group_by_cause(ports.chain(scattered)).collect();
        assert_eq!(texts[0], ("80,443,50000-65535".to_string(), "busy"));
        assert_eq!(texts[1], ("2,4,6,8,10,12,14,16,18,20,...".to_string(), "full"));
    }
}
