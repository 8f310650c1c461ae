//! Parses the container label `skep.ports`, which publishes ports on one address of each task's node, such as
//! its loopback. Each entry has the syntax of `docker run --publish`.
//!
//! These ports are not in the service's `Ports`. That list has no addresses, so Docker's Swarm mode would
//! open them to everybody after a migration back.

use std::fmt;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use crate::{ContainerSpec, InvalidValue, PortConfig, Protocol, PublishMode, StringEnum, invalid};

pub const LABEL: &str = "skep.ports";

/// The max number of host ports in one label. Each port needs a socket and firewall rules on the node.
const MAX_PORTS: usize = 4096;

/// One port of a container, published on one address of its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressPort {
    /// Never unspecified, and never IPv4-mapped.
    pub address: IpAddr,
    /// The node takes the first free port of this range. `0..=0` stands for any free port.
    pub published: RangeInclusive<u16>,
    pub target: u16,
    pub protocol: Protocol,
}

impl AddressPort {
    /// The host port, unless the node chooses it.
    pub fn fixed(&self) -> Option<u16> {
        let first = *self.published.start();
        (first != 0 && first == *self.published.end()).then_some(first)
    }

    /// Whether one node cannot publish both ports.
    pub fn conflicts_with(&self, other: &AddressPort) -> bool {
        self.fixed().is_some()
            && (self.fixed(), self.address, self.protocol) == (other.fixed(), other.address, other.protocol)
    }

    /// The host port or the range, as the Engine reads it. Empty for any free port.
    pub fn host_port(&self) -> String {
        format_range(*self.published.start(), *self.published.end())
    }

    /// Whether `next` continues a range of ports that ends with this one.
    fn precedes(&self, next: &AddressPort) -> bool {
        let successor = self.fixed().and_then(|port| port.checked_add(1));
        successor.is_some()
            && (successor, self.target.checked_add(1)) == (next.fixed(), Some(next.target))
            && (self.address, self.protocol) == (next.address, next.protocol)
    }

    /// Formats the entry for the ports from this one to `last`.
    fn format_until(&self, last: &AddressPort) -> String {
        let address = match self.address {
            IpAddr::V4(address) => address.to_string(),
            IpAddr::V6(address) => format!("[{address}]"),
        };
        let published = format_range(*self.published.start(), *last.published.end());
        let target = format_range(self.target, last.target);
        format!("{address}:{published}:{target}/{}", self.protocol.as_str())
    }
}

impl fmt::Display for AddressPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.format_until(self))
    }
}

fn format_range(first: u16, last: u16) -> String {
    match first {
        0 => String::new(),
        _ if first == last => first.to_string(),
        _ => format!("{first}-{last}"),
    }
}

/// Returns the label's value. Consecutive ports are joined into ranges.
pub fn format(ports: &[AddressPort]) -> String {
    let runs = ports.chunk_by(AddressPort::precedes);
    let entries = runs.filter_map(|run| Some(run.first()?.format_until(run.last()?)));
    entries.collect::<Vec<_>>().join(",")
}

/// Parses entries that are separated by commas.
///
/// # Errors
/// An entry is invalid, or there are too many ports. The message names the entry.
pub fn parse(text: &str) -> Result<Vec<AddressPort>, InvalidValue> {
    let mut ports = Vec::new();
    let mut count = 0;
    for entry in text.split(',').map(str::trim) {
        let parsed = parse_entry(entry).ok_or_else(|| {
            invalid!("'{entry}' is not a port on one address: expected ADDRESS:HOST_PORT:PORT[/tcp|/udp]")
        })?;
        // Allow lists must be in force before the container starts, and they need the port's number.
        let is_unknown = |port: &AddressPort| *port.published.start() == 0 && !port.address.is_loopback();
        if parsed.iter().any(is_unknown) {
            return Err(invalid!(
                "'{entry}' needs a host port, because it is not on the loopback"
            ));
        }
        count += parsed.iter().map(|port| port.published.len()).sum::<usize>();
        if count > MAX_PORTS {
            return Err(invalid!(
                "'{entry}' exceeds the limit of {MAX_PORTS} ports on single addresses"
            ));
        }
        ports.extend(parsed);
    }
    Ok(ports)
}

fn parse_entry(entry: &str) -> Option<Vec<AddressPort>> {
    let (mapping, protocol) = entry.split_once('/').unwrap_or((entry, "tcp"));
    let protocol = Protocol::parse(protocol).filter(|protocol| *protocol != Protocol::Sctp)?;
    let (host, targets) = mapping.rsplit_once(':')?;
    let (address, published) = host.rsplit_once(':')?;
    let address = address.trim_matches(['[', ']']).parse::<IpAddr>().ok()?;
    let address = Some(address.to_canonical()).filter(|address| !address.is_unspecified())?;
    let targets = parse_range(targets)?;
    let port = |published, target| AddressPort {
        address,
        published,
        target,
        protocol,
    };
    if matches!(published, "" | "0") {
        return Some(targets.map(|target| port(0..=0, target)).collect());
    }
    let published = parse_range(published)?;
    if targets.len() == 1 {
        return Some(vec![port(published, *targets.start())]);
    }
    let is_paired = published.len() == targets.len();
    let pairs = published.zip(targets);
    is_paired.then(|| pairs.map(|(host, target)| port(host..=host, target)).collect())
}

fn parse_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last): (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
    (first != 0 && first <= last).then_some(first..=last)
}

/// Returns the container's ports. A container with an invalid label has none, because no node creates it.
pub fn of(container: &ContainerSpec) -> Vec<AddressPort> {
    let text = container.labels.get(LABEL);
    text.and_then(|text| parse(text).ok()).unwrap_or_default()
}

/// Returns the ports that other hosts can reach, as host-mode ports. Allow lists and bans apply to them. A
/// range counts with all its ports.
pub fn external(container: &ContainerSpec) -> Vec<PortConfig> {
    let ports = of(container).into_iter();
    let ports = ports.filter(|port| !port.address.is_loopback());
    let configs = ports.flat_map(|port| {
        let (protocol, target) = (port.protocol, port.target);
        port.published.map(move |number| PortConfig {
            name: String::new(),
            protocol: protocol.into(),
            target_port: target.into(),
            published_port: number.into(),
            publish_mode: PublishMode::Host.into(),
        })
    });
    configs.collect()
}

/// Whether the two containers need the same port, and so cannot run on one node at the same time.
pub fn conflict(first: &ContainerSpec, second: &ContainerSpec) -> Option<AddressPort> {
    let others = of(second);
    let mut ports = of(first).into_iter();
    ports.find(|port| others.iter().any(|other| port.conflicts_with(other)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn container(ports: &str) -> ContainerSpec {
        ContainerSpec {
            labels: [(LABEL.to_string(), ports.to_string())].into(),
            ..ContainerSpec::default()
        }
    }

    #[test]
    fn entries_have_the_syntax_of_docker_run() {
        for (text, count, formatted) in [
            ("127.0.0.1:3000:80", 1, "127.0.0.1:3000:80/tcp"),
            ("[::1]:53:53/udp, ::1:54:53", 2, "[::1]:53:53/udp,[::1]:54:53/tcp"),
            ("[::ffff:127.0.0.2]::80", 1, "127.0.0.2::80/tcp"),
            ("127.0.0.1:81-83:80", 1, "127.0.0.1:81-83:80/tcp"),
            (
                "192.0.2.1:81-82:91-92,192.0.2.1:83:93",
                3,
                "192.0.2.1:81-83:91-93/tcp",
            ),
        ] {
            let ports = parse(text).unwrap();
            assert_eq!((ports.len(), format(&ports).as_str()), (count, formatted));
            assert_eq!(parse(formatted).unwrap(), ports);
        }
    }

    #[test]
    fn an_invalid_entry_is_named() {
        for entry in [
            "",
            "80:80",
            "0.0.0.0:80:80",
            "[::ffff:0.0.0.0]:80:80",
            "localhost:80:80",
            "127.0.0.1:80:0",
            "127.0.0.1:80:80/sctp",
            "127.0.0.1:82-81:80",
            "127.0.0.1:81-83:91-92",
            "127.0.0.1:1-5000:1-5000",
            "192.0.2.1::80",
        ] {
            let error = parse(&format!("127.0.0.1:1:1,{entry}")).unwrap_err().to_string();
            assert!(error.starts_with(&format!("'{entry}' ")), "{error}");
        }
    }

    #[test]
    fn only_the_same_fixed_port_conflicts() {
        let conflicts = |first, second| conflict(&container(first), &container(second)).is_some();
        assert!(conflicts("127.0.0.1:80-81:80-81", "127.0.0.1:81:90"));
        assert!(!conflicts(
            "127.0.0.1:80:80",
            "127.0.0.2:80:80,127.0.0.1:80:80/udp"
        ));
        assert!(!conflicts("127.0.0.1::80", "127.0.0.1::80"));
        assert!(!conflicts("127.0.0.1:80-81:80", "127.0.0.1:80-81:80"));
    }

    #[test]
    fn loopback_ports_are_not_external() {
        let ports = external(&container("127.0.0.9:70:80,[::1]:71:80,192.0.2.1:72-73:80"));
        let numbers: Vec<u32> = ports.iter().map(|port| port.published_port).collect();
        assert_eq!(numbers, [72, 73]);
    }
}
