//! Parses the values of the labels `skep.network.from` and `skep.network.egress`. Both are lists of
//! `PEER[:PORT[-PORT][/PROTOCOL]]`, separated by commas, or the keyword `none`. Egress rules may also have
//! exclusions: see `egress_exclusion.rs`.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use super::ip_networks::parse_networks;
use crate::allow_list::ALL;
use crate::egress_exclusion::Exclusion;
use crate::{InvalidValue, gateway, invalid};

/// The value that allows nothing.
pub const NONE: &str = "none";
/// The max number of different port ranges in one label. This is the data plane's capacity for each peer.
pub const MAX_PORT_RANGES: usize = 16;
pub const MAX_RULES_PER_LABEL: usize = 1024;
/// The max length of a DNS name without the final dot (RFC 1035, 3.1).
const MAX_NAME_LEN: usize = 253;
/// The networks of [`Destination::All`].
pub const ALL_NETWORKS: [IpNet; 2] = [
    IpNet::new_assert(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0),
    IpNet::new_assert(IpAddr::V6(Ipv6Addr::UNSPECIFIED), 0),
];

/// One entry of a label.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule<Peer> {
    pub peer: Peer,
    /// `None` allows all ports and all protocols.
    pub ports: Option<PortRange>,
}

/// An inclusive range of ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortRange {
    pub first: u16,
    pub last: u16,
    pub tcp: bool,
    pub udp: bool,
}

/// Who may connect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// A service. In a stack, the name may lack the stack's prefix.
    Service(String),
    /// `container/NAME`: a plain container.
    Container(String),
    /// `stack/NAME`.
    Stack(String),
    /// `stack/self`.
    OwnStack,
}

/// Where a service may connect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    Internet,
    /// The gateway, on the overlay networks that it shares with the service.
    Gateway,
    Network(IpNet),
    /// A DNS name in lower case, without a final dot. It may begin with `*.`.
    Name(String),
    /// Every address outside the service's overlay networks.
    All,
    /// Closes addresses to all other entries, except to networks within the exclusion.
    Excluded(Exclusion),
}

/// Parses the value of `skep.network.from`. The error names the invalid entry.
pub fn parse_ingress(text: &str) -> Result<Vec<Rule<Source>>, InvalidValue> {
    parse_list(text, parse_source)
}

/// Parses the value of `skep.network.egress`. The error names the invalid entry.
pub fn parse_egress(text: &str) -> Result<Vec<Rule<Destination>>, InvalidValue> {
    let rules = parse_list(text, parse_destination)?;
    check_exclusions(&rules)?;
    Ok(rules)
}

/// The number of entries that a label adds to the swarm's limit. An entry may take two networks in the data
/// plane, so an exclusion with more networks counts as several entries.
pub fn count_entries(text: &str) -> usize {
    let count = |entry: &str| match Exclusion::parse(entry.trim()) {
        Some(Ok(exclusion)) => exclusion.networks().len().div_ceil(2),
        _ => 1,
    };
    text.split(',').map(count).sum()
}

/// Refuses exclusions that would not do what they say.
fn check_exclusions(rules: &[Rule<Destination>]) -> Result<(), InvalidValue> {
    let mut allowed: BTreeSet<IpNet> = BTreeSet::new();
    let mut excluded: BTreeSet<IpNet> = BTreeSet::new();
    for rule in rules {
        match rule.peer {
            Destination::Excluded(_) if rule.ports.is_some() => {
                return Err(invalid!("an exclusion has no ports: it closes all of them"));
            }
            // An entry may open one of the private ranges again, because it is only a part of the exclusion.
            Destination::Excluded(Exclusion::Private) => {}
            Destination::Excluded(exclusion) => excluded.extend(exclusion.networks()),
            Destination::All => allowed.extend(ALL_NETWORKS),
            Destination::Network(network) => allowed.extend([network]),
            Destination::Internet | Destination::Gateway | Destination::Name(_) => {}
        }
    }
    if let Some(network) = allowed.intersection(&excluded).next() {
        return Err(invalid!("{network} is both allowed and excluded"));
    }
    let is_exclusion = |rule: &Rule<Destination>| matches!(rule.peer, Destination::Excluded(_));
    if !rules.is_empty() && rules.iter().all(is_exclusion) {
        return Err(invalid!("exclusions alone allow nothing; add the entry {ALL}"));
    }
    Ok(())
}

/// Checks a list of service names.
pub fn check_service_names(text: &str) -> Result<(), InvalidValue> {
    match text.split(',').map(str::trim).find(|name| !is_object_name(name)) {
        Some(name) => Err(invalid!("'{name}' is not the name of a service")),
        None => Ok(()),
    }
}

/// The full names that `name` may refer to, when it appears in a label of an object in `stack`.
pub fn full_names(name: &str, stack: &str) -> impl Iterator<Item = String> + use<> {
    let in_stack = (!stack.is_empty()).then(|| crate::compose_names::service(stack, name));
    [name.to_string()].into_iter().chain(in_stack)
}

fn parse_list<Peer>(
    text: &str,
    parse_peer: fn(&str) -> Result<Peer, InvalidValue>,
) -> Result<Vec<Rule<Peer>>, InvalidValue> {
    if text.trim() == NONE {
        return Ok(Vec::new());
    }
    check_port_lists(text)?;
    let parse_rule = |entry: &str| {
        let (peer, ports) = split_ports(entry.trim());
        if peer.is_empty() {
            return Err(invalid!("an entry is empty; to allow nothing, write {NONE}"));
        }
        if peer == NONE {
            return Err(invalid!("{NONE} must stand alone"));
        }
        Ok(Rule {
            peer: parse_peer(peer)?,
            ports: ports.map(parse_ports).transpose()?,
        })
    };
    let rules = text.split(',').map(parse_rule).collect::<Result<Vec<_>, _>>()?;
    if rules.len() > MAX_RULES_PER_LABEL {
        return Err(invalid!(
            "{} entries are too many, the limit is {MAX_RULES_PER_LABEL}",
            rules.len()
        ));
    }
    let ranges: BTreeSet<PortRange> = rules.iter().filter_map(|rule| rule.ports).collect();
    if ranges.len() > MAX_PORT_RANGES {
        return Err(invalid!(
            "{} different ports are too many, the limit is {MAX_PORT_RANGES}; use ranges such as 8000-8100",
            ranges.len()
        ));
    }
    Ok(rules)
}

/// Refuses a list of ports such as `web:80,443`, in which `443` would be read as a peer.
fn check_port_lists(text: &str) -> Result<(), InvalidValue> {
    let entries = text.split(',').map(str::trim);
    for (previous, entry) in entries.clone().zip(entries.skip(1)) {
        if let Some(peer) = split_ports(previous)
            .1
            .and_then(|ports| previous.strip_suffix(ports))
            && parse_ports(entry).is_ok()
        {
            return Err(invalid!(
                "'{entry}' is only a port; write {previous},{peer}{entry}"
            ));
        }
    }
    Ok(())
}

/// Splits an entry into its peer and its ports. An IPv6 peer needs brackets to have ports.
fn split_ports(entry: &str) -> (&str, Option<&str>) {
    if let Some((peer, ports)) = entry.strip_prefix('[').and_then(|rest| rest.split_once("]:")) {
        return (peer, Some(ports));
    }
    match entry.split_once(':') {
        Some((peer, ports)) if !ports.contains(':') => (peer, Some(ports)),
        _ => (entry, None),
    }
}

fn parse_ports(text: &str) -> Result<PortRange, InvalidValue> {
    let invalid = || invalid!("'{text}' is not a port: expected one such as 443, 53/udp or 8000-8100");
    let (range, tcp, udp) = match text.split_once('/') {
        None => (text, true, true),
        Some((range, "tcp")) => (range, true, false),
        Some((range, "udp")) => (range, false, true),
        Some(_) => return Err(invalid()),
    };
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    match (first.parse(), last.parse()) {
        (Ok(first), Ok(last)) if 0 < first && first <= last => Ok(PortRange {
            first,
            last,
            tcp,
            udp,
        }),
        _ => Err(invalid()),
    }
}

fn is_object_name(name: &str) -> bool {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    !name.is_empty() && name.chars().all(is_valid) && name.parse::<IpAddr>().is_err()
}

fn parse_source(text: &str) -> Result<Source, InvalidValue> {
    if [ALL, "internet"].contains(&text) {
        return Err(invalid!(
            "'{text}' is valid only in egress rules; to let everybody connect, remove this label"
        ));
    }
    if let Some(name) = text
        .strip_prefix("container/")
        .filter(|name| is_object_name(name))
    {
        return Ok(Source::Container(name.to_string()));
    }
    match text.strip_prefix("stack/") {
        Some("self") => Ok(Source::OwnStack),
        Some(name) if is_object_name(name) => Ok(Source::Stack(name.to_string())),
        None if is_object_name(text) => Ok(Source::Service(text.to_string())),
        _ => Err(invalid!(
            "'{text}' is not a service, stack/NAME, stack/self or container/NAME (skep.ingress.allow limits clients by address)"
        )),
    }
}

fn parse_destination(text: &str) -> Result<Destination, InvalidValue> {
    if let Some(exclusion) = Exclusion::parse(text) {
        return exclusion.map(Destination::Excluded);
    }
    match text {
        ALL => return Ok(Destination::All),
        "internet" => return Ok(Destination::Internet),
        gateway::NAME => return Ok(Destination::Gateway),
        _ => {}
    }
    let is_address = text.contains([':', '/']) || text.chars().all(|c| c.is_ascii_digit() || c == '.');
    if is_address && let Some(network) = parse_networks(text)?.pop() {
        return Ok(Destination::Network(network));
    }
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    };
    let labels = name.strip_prefix("*.").unwrap_or(&name);
    if name.len() > MAX_NAME_LEN || !labels.split('.').all(is_label) {
        return Err(invalid!(
            "'{text}' is not a DNS name such as api.example.com or *.example.com"
        ));
    }
    if !name.contains('.') {
        return Err(invalid!(
            "'{text}' is not internet, a network or a full DNS name; services on the same overlay network need no entry"
        ));
    }
    Ok(Destination::Name(name))
}
