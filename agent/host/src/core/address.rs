//! Chooses the addresses that a node advertises and listens on, from `--advertise-addr`, `--listen-addr`,
//! `--data-path-addr` and the default port. Fails if it finds no candidate address, or several. Follows moby
//! (daemon/cluster/listen_addr.go). `agent/node/src/core/replacement_address.rs` handles later address
//! changes.

use std::net::{IpAddr, SocketAddr};

use skep_common::address::wildcard;

/// The default port of a manager.
pub const DEFAULT_PORT: u16 = 2377;

/// A network interface of this node that is up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interface {
    pub name: String,
    pub addresses: Vec<IpAddr>,
}

/// The reason why no address could be chosen. The messages are the same as Docker's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    #[error("must specify a valid IP address or interface name")]
    NotAnAddress,
    #[error("interface {0} has no usable IPv4 or IPv6 address")]
    NoAddress(String),
    #[error("interface {0} has more than one {family} address ({1} and {2})", family = if .1.is_ipv4() { "IPv4" } else { "IPv6" })]
    MultipleOnNamedInterface(String, IpAddr, IpAddr),
    #[error(
        "could not choose an IP address to advertise since this system has multiple addresses on interface {0} ({1} and {2})"
    )]
    MultipleOnInterface(String, IpAddr, IpAddr),
    #[error(
        "could not choose an IP address to advertise since this system has multiple addresses on different interfaces ({1} on {0} and {3} on {2})"
    )]
    MultipleInterfaces(String, IpAddr, String, IpAddr),
    #[error("could not find the system's IP address - specify one with --advertise-addr")]
    None,
    #[error(
        "advertise address must be a non-zero IP address or network interface (with optional port number)"
    )]
    Unspecified,
    #[error("listen address must be an IP address or network interface (with optional port number)")]
    Listen,
    #[error("data path address must be a non-zero IP address or network interface (without a port number)")]
    DataPath,
    #[error("invalid port in {0:?}")]
    Port(String),
}

impl AddressError {
    /// Turns the generic `NotAnAddress` into `kind`, an error that names the invalid option. Other errors are
    /// unchanged.
    #[must_use]
    pub fn for_option(self, kind: AddressError) -> AddressError {
        if self == AddressError::NotAnAddress {
            kind
        } else {
            self
        }
    }
}

/// Returns the address to listen on. A wildcard becomes the IPv6 wildcard if `advertised` is an IPv6 address.
/// This is needed because the docker CLI sends 0.0.0.0 by default, which in Go means both IPv4 and IPv6.
pub fn listen_for(mut listen: SocketAddr, advertised: IpAddr) -> SocketAddr {
    if listen.ip().is_unspecified() && advertised.is_ipv6() {
        listen.set_ip(wildcard(advertised));
    }
    listen
}

/// The address of `--data-path-addr`.
pub fn data_path(text: &str, interfaces: &[Interface]) -> Result<IpAddr, AddressError> {
    if interfaces.iter().any(|i| i.name == text) {
        return Ok(parse(text, 0, interfaces)?.0);
    }
    text.parse()
        .ok()
        .filter(|address: &IpAddr| !address.is_unspecified())
        .ok_or(AddressError::DataPath)
}

/// Parses an address or an interface name, optionally with a port. `port` is the default port.
pub fn parse(text: &str, port: u16, interfaces: &[Interface]) -> Result<(IpAddr, u16), AddressError> {
    let (host, port) = split_host_port(text, port)?;
    if let Ok(address) = host.parse() {
        return Ok((address, port));
    }
    let interface = interfaces
        .iter()
        .find(|i| i.name == host)
        .ok_or(AddressError::NotAnAddress)?;
    let usable = usable_addresses(interface);
    match usable.as_slice() {
        [] => Err(AddressError::NoAddress(host.to_string())),
        [only] => Ok((*only, port)),
        [a, b, ..] => Err(AddressError::MultipleOnNamedInterface(host.to_string(), *a, *b)),
    }
}

/// The address to advertise: the requested one, or else the only one that this system has.
pub fn advertise(text: &str, port: u16, interfaces: &[Interface]) -> Result<(IpAddr, u16), AddressError> {
    if text.is_empty() {
        return Ok((only_address(interfaces)?, port));
    }
    let chosen = parse(text, port, interfaces)?;
    if chosen.0.is_unspecified() {
        return Err(AddressError::Unspecified);
    }
    Ok(chosen)
}

fn split_host_port(text: &str, default_port: u16) -> Result<(&str, u16), AddressError> {
    // A bare IPv6 address contains colons, so do not mistake its last group for a port.
    let is_only_address = text.parse::<IpAddr>().is_ok() || text.ends_with(']');
    let (host, port) = match text.rsplit_once(':') {
        Some(parts) if !is_only_address => parts,
        _ => (text, ""),
    };
    let port = match port {
        "" => default_port,
        port => port.parse().map_err(|_| AddressError::Port(text.to_string()))?,
    };
    Ok((host.trim_matches(['[', ']']), port))
}

/// The interface's IPv4 addresses or, if it has none, its global IPv6 addresses.
fn usable_addresses(interface: &Interface) -> Vec<IpAddr> {
    let addresses = interface.addresses.iter().copied();
    let v4: Vec<IpAddr> = addresses.clone().filter(IpAddr::is_ipv4).collect();
    if !v4.is_empty() {
        return v4;
    }
    let global = |a: &IpAddr| matches!(a, IpAddr::V6(v6) if !v6.is_loopback() && !v6.is_unicast_link_local());
    addresses.filter(global).collect()
}

fn only_address(interfaces: &[Interface]) -> Result<IpAddr, AddressError> {
    let mut found: Option<(&str, IpAddr)> = None;
    for interface in interfaces.iter().filter(|i| !is_managed_interface(&i.name)) {
        let addresses = usable_addresses(interface);
        if let [a, b, ..] = addresses.as_slice() {
            return Err(AddressError::MultipleOnInterface(interface.name.clone(), *a, *b));
        }
        let Some(address) = addresses.first() else {
            continue;
        };
        if let Some((name, other)) = found {
            let name = name.to_string();
            let here = interface.name.clone();
            return Err(AddressError::MultipleInterfaces(name, other, here, *address));
        }
        found = Some((&interface.name, *address));
    }
    found.map(|(_, address)| address).ok_or(AddressError::None)
}

/// Whether this is the loopback interface, or an interface that Docker or Skep created, judged by its name.
/// Docker, too, ignores its own networks when it chooses an address.
fn is_managed_interface(name: &str) -> bool {
    name == "lo"
        || ["docker", "br-", "veth", "skep"]
            .iter()
            .any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn interface(name: &str, addresses: &[&str]) -> Interface {
        Interface {
            name: name.to_string(),
            addresses: addresses.iter().map(|a| a.parse().unwrap()).collect(),
        }
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn selects_the_only_address() {
        let system = [
            interface("lo", &["127.0.0.1"]),
            interface("eth0", &["192.168.50.1", "fe80::1"]),
            interface("docker0", &["172.17.0.1"]),
        ];
        assert_eq!(advertise("", 2377, &system), Ok((ip("192.168.50.1"), 2377)));
    }

    #[test]
    fn error_lists_ambiguous_addresses() {
        let one = [interface("eth0", &["10.0.0.1", "10.0.0.2"])];
        let text = advertise("", 2377, &one).unwrap_err().to_string();
        assert!(
            text.ends_with("multiple addresses on interface eth0 (10.0.0.1 and 10.0.0.2)"),
            "{text}"
        );
        let two = [interface("eth0", &["10.0.0.1"]), interface("eth1", &["10.1.0.1"])];
        let text = advertise("", 2377, &two).unwrap_err().to_string();
        assert!(
            text.ends_with("(10.0.0.1 on eth0 and 10.1.0.1 on eth1)"),
            "{text}"
        );
    }

    #[test]
    fn a_data_path_address_has_no_port() {
        let system = [interface("eth0", &["192.168.50.1"])];
        assert_eq!(data_path("eth0", &system), Ok(ip("192.168.50.1")));
        assert_eq!(data_path("10.1.1.1", &system), Ok(ip("10.1.1.1")));
        for bad in ["eth0:99", "10.1.1.1:99", "0.0.0.0", "eth7", "nonsense"] {
            assert_eq!(data_path(bad, &system), Err(AddressError::DataPath), "{bad}");
        }
    }

    #[test]
    fn parses_addresses_interfaces_and_ports() {
        let system = [interface("eth0", &["192.168.50.1"])];
        for (text, expected) in [
            ("10.1.1.1", ("10.1.1.1", 2377)),
            ("10.1.1.1:4000", ("10.1.1.1", 4000)),
            ("eth0", ("192.168.50.1", 2377)),
            ("eth0:4000", ("192.168.50.1", 4000)),
            ("2001:db8::1", ("2001:db8::1", 2377)),
            ("[2001:db8::1]:4000", ("2001:db8::1", 4000)),
            ("[2001:db8::1]", ("2001:db8::1", 2377)),
        ] {
            assert_eq!(
                advertise(text, 2377, &system),
                Ok((ip(expected.0), expected.1)),
                "{text}"
            );
        }
        assert_eq!(
            advertise("nonsense", 2377, &system),
            Err(AddressError::NotAnAddress)
        );
        assert_eq!(
            advertise("0.0.0.0", 2377, &system),
            Err(AddressError::Unspecified)
        );
        assert!(advertise("10.1.1.1:http", 2377, &system).is_err());
    }
}
