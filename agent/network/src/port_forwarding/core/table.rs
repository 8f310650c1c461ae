//! The table of published ports that hosts forward to each other during a migration from Docker Swarm. Every
//! host gets the same table.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::Ipv4Addr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The port forwarding table, which all hosts of a migration share.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardingTable {
    /// The node addresses of all hosts in both swarms. Hosts identify each other by their position in this
    /// set, so the set must not change during a migration.
    pub hosts: BTreeSet<Ipv4Addr>,
    pub ports: Vec<ForwardedPort>,
    /// The name of the host on which the user runs `skep migrate`.
    pub steered_from: String,
    /// The ids of the services in Skep, by name. The agents on Docker's managers report any service that has
    /// one of these names but a different id.
    pub in_skep: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Transport {
    Tcp,
    Udp,
}

impl Transport {
    pub const fn as_str(self) -> &'static str {
        match self {
            Transport::Tcp => "tcp",
            Transport::Udp => "udp",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardedPort {
    pub protocol: Transport,
    pub number: u16,
    /// The hosts that forward new connections. A host that is also in `to` serves the port itself.
    pub from: BTreeSet<Ipv4Addr>,
    /// The hosts that serve the port.
    pub to: BTreeSet<Ipv4Addr>,
    /// The clients that may connect. An empty list allows all clients. The forwarding host enforces this
    /// list.
    #[serde(with = "skep_model::address::network_texts")]
    pub allowed: Vec<IpNet>,
    /// Whether the task must see the client's address. If so, the port is forwarded only to hosts that
    /// packets can reach with the client's address as their source.
    pub needs_address: bool,
}

impl ForwardedPort {
    /// Whether `host` forwards new connections to other hosts.
    pub fn is_forwarded_by(&self, host: Ipv4Addr) -> bool {
        self.from.contains(&host) && !self.to.contains(&host) && !self.to.is_empty()
    }
}

impl fmt::Display for ForwardedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.protocol.as_str())
    }
}

/// Why a host cannot use a [`ForwardingTable`].
#[derive(Debug, thiserror::Error)]
pub enum InvalidTable {
    #[error("{0} is not one of the hosts of the move")]
    UnknownHost(Ipv4Addr),
    #[error("other hosts cannot reach a host at the address {0}")]
    UnreachableHost(Ipv4Addr),
    #[error("{0} would pass port {1} on to two services")]
    DuplicatePort(Ipv4Addr, String),
}

impl ForwardingTable {
    /// Checks that the host with the address `local_address` can use this table.
    ///
    /// # Errors
    /// `local_address` or an address of a port is not in `hosts`, or the host would forward one port to two
    /// services.
    pub fn check(&self, local_address: Ipv4Addr) -> Result<(), InvalidTable> {
        let named = self
            .ports
            .iter()
            .flat_map(|port| port.from.iter().chain(&port.to));
        if let Some(other) = named
            .chain([&local_address])
            .find(|host| !self.hosts.contains(host))
        {
            return Err(InvalidTable::UnknownHost(*other));
        }
        if let Some(wrong) = self
            .hosts
            .iter()
            .find(|host| host.is_unspecified() || host.is_loopback())
        {
            return Err(InvalidTable::UnreachableHost(*wrong));
        }
        let mut seen = BTreeSet::new();
        let mut forwarded = self
            .ports
            .iter()
            .filter(|port| port.is_forwarded_by(local_address));
        match forwarded.find(|port| !seen.insert((port.protocol, port.number))) {
            Some(port) => Err(InvalidTable::DuplicatePort(local_address, port.to_string())),
            None => Ok(()),
        }
    }
}
