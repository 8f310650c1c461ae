//! Defines how containers on overlay networks interact with the host's bridges. As in Swarm, the host sees
//! these containers on `docker_gwbridge`, and they cannot reach containers on Docker's bridge networks.
//!
//! Containers have no interface on `docker_gwbridge`. Each endpoint gets an *alias* in the bridge's subnet,
//! and the data plane translates between the two addresses (`ebpf/programs/src/bin/datapath/gwbridge.rs`).
//! Skep adds one port to the bridge, which receives the packets for all aliases.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net, Ipv4Subnets};
use serde::{Deserialize, Serialize};
use skep_docker::engine::gwbridge::PortOptions;
use skep_ebpf_loader::{GwbridgeEntry, UplinkEntry};
use skep_host::core::dockerd::Settings;
use skep_model::GWBRIDGE;
use skep_model::api::advice::Advice;
use skep_model::api::finding::FindingId;

use crate::core::endpoint::ConnectedEndpoint;
use crate::core::problems::Problem;
use crate::links::core::interfaces::{Link, Snapshot};

/// The host's bridges, classified using the Engine's list of networks, and Docker's settings for them. They are
/// stored, so that they also apply while Docker is down.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Bridges {
    /// The interface of the Docker network `docker_gwbridge`, if that network is known to exist.
    pub gwbridge: Option<String>,
    /// Bridges that do not belong to Docker, such as libvirt's. A new bridge counts as Docker's until it is
    /// listed here.
    pub foreign: BTreeSet<String>,
    /// The names of the containers that keep a filtered `docker_gwbridge` from being replaced.
    pub residents: Vec<String>,
    pub ports: PortOptions,
    /// Whether the administrator's `docker_gwbridge` has `enable_icc=true`. Swarm's own network has `false`.
    pub has_icc: bool,
    /// Whether the Engine forwards the connections of bridge networks to host ports, instead of leaving them to
    /// docker-proxy. Engine 29 does (moby commit 1ad9599da7).
    pub forwards_bridges: bool,
    /// Whether the Engine is new enough for IPv6 firewall rules by default, or is asked for them. `None` until the
    /// Engine has responded.
    pub enables_ip6tables: Option<bool>,
    /// The settings with which dockerd has last started.
    pub dockerd: Settings,
    /// Identifies that dockerd, so that a new agent does not apply a file that Docker has not read.
    pub dockerd_id: (u32, u64),
}

impl Bridges {
    /// Records the settings of a new dockerd. Returns whether anything has changed.
    ///
    /// Incomplete settings do not replace known ones: dockerd exits at once with a damaged file, and its containers
    /// keep running. The id is then not recorded either, so the file is read again.
    pub fn follow_dockerd(&mut self, id: (u32, u64), settings: Settings) -> bool {
        if !settings.is_incomplete {
            self.dockerd_id = id;
        } else if self.dockerd_id != (0, 0) || self.dockerd == settings {
            return false;
        }
        self.dockerd = settings;
        true
    }

    pub fn gwbridge_name(&self) -> &str {
        self.gwbridge.as_deref().unwrap_or(GWBRIDGE)
    }

    /// The indexes of the bridges into which containers may open connections.
    pub fn reachable(&self, snapshot: &Snapshot, uplinks: &[UplinkEntry]) -> BTreeSet<u32> {
        let foreign = self.foreign.iter().filter_map(|name| snapshot.by_name(name));
        let uplinks = uplinks
            .iter()
            .filter(|uplink| !uplink.is_secondary)
            .map(|uplink| uplink.ifindex);
        foreign.map(|link| link.index).chain(uplinks).collect()
    }

    /// The indexes of the foreign bridges that only switch the LAN's frames: the host has no address on them,
    /// or has one on a macvlan above them. The host's routes say nothing about who may send there.
    pub fn switching(&self, snapshot: &Snapshot) -> BTreeSet<u32> {
        let is_switching = |bridge: &&Link| {
            let has_macvlan = |link: &Link| link.macvlan_parent == Some(bridge.index);
            !bridge.addresses.iter().any(IpAddr::is_ipv4) || snapshot.links.iter().any(has_macvlan)
        };
        let foreign = self.foreign.iter().filter_map(|name| snapshot.by_name(name));
        foreign.filter(is_switching).map(|link| link.index).collect()
    }

    /// The interface of `docker_gwbridge` and the host's address there, if the bridge can have aliases.
    pub fn usable_gwbridge<'a>(&self, snapshot: &'a Snapshot) -> Option<(&'a Link, Ipv4Net)> {
        let link = snapshot.by_name(self.gwbridge_name()).filter(|link| link.up)?;
        link.subnets.iter().find_map(|subnet| match subnet {
            IpNet::V4(subnet) if alias(*subnet, 0).is_some() => Some((link, *subnet)),
            _ => None,
        })
    }
}

/// The data plane's entry for a [usable](Bridges::usable_gwbridge) bridge. Endpoints on internal networks get
/// no alias.
pub fn entry(
    (link, address): (&Link, Ipv4Net),
    port_ifindex: u32,
    locals: &BTreeMap<String, ConnectedEndpoint>,
) -> Option<GwbridgeEntry> {
    let aliases = locals
        .values()
        .filter_map(|local| Some((local.address, alias(address, local.alias_index?)?)));
    Some(GwbridgeEntry {
        ifindex: link.index,
        port_ifindex,
        mac: link.mac.as_slice().try_into().ok()?,
        address,
        aliases: aliases.collect(),
    })
}

/// The lowest address in the subnet of `docker_gwbridge` that can be an endpoint's alias. The first eighth of
/// the subnet is left to Docker, which assigns the lowest addresses first.
pub fn first_alias(bridge: Ipv4Net) -> Ipv4Addr {
    Ipv4Addr::from_bits(
        bridge
            .network()
            .to_bits()
            .saturating_add(bridge.hostmask().to_bits() / 8 + 1),
    )
}

/// Returns the alias with this index. Aliases count down from the top of the subnet, and skip the bridge's
/// own address.
fn alias(bridge: Ipv4Net, index: u32) -> Option<Ipv4Addr> {
    let candidate = bridge.broadcast().to_bits().checked_sub(index + 1)?;
    let alias = candidate.checked_sub(u32::from(candidate <= bridge.addr().to_bits()))?;
    Some(Ipv4Addr::from_bits(alias)).filter(|alias| *alias >= first_alias(bridge))
}

/// The prefixes that cover all aliases. The host routes them to Skep's port on the bridge.
pub fn alias_routes(bridge: Ipv4Net) -> Ipv4Subnets {
    Ipv4Subnets::new(first_alias(bridge), bridge.broadcast(), 0)
}

/// Warns if an endpoint should have an alias address on `docker_gwbridge`, but has none.
pub fn missing_aliases(
    entry: Option<&GwbridgeEntry>,
    locals: &BTreeMap<String, ConnectedEndpoint>,
) -> Option<Problem> {
    let expected = locals
        .values()
        .filter(|local| local.alias_index.is_some())
        .count();
    let cause = match entry {
        None if expected > 0 => "is missing or down",
        Some(entry) if entry.aliases.len() < expected => "has too few addresses",
        _ => return None,
    };
    Some(Problem::warning(
        FindingId::NetworkProblem,
        format!(
            "{GWBRIDGE} {cause}: firewall rules that name it or its subnet miss some containers, these do not reach this host at their gateway, and the proxy of host ports does not reach them"
        ),
        Advice::new(
            "remove the network docker_gwbridge if it exists, and create it",
            "docker network create -o com.docker.network.bridge.name=docker_gwbridge docker_gwbridge",
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_foreign_bridges_without_routes_of_their_own_are_switching() {
        let link = |index, name: &str, has_address: bool, macvlan_parent| Link {
            index,
            name: name.into(),
            addresses: Vec::from_iter(has_address.then_some(IpAddr::from([192, 0, 2, 1]))),
            macvlan_parent,
            ..Link::default()
        };
        let snapshot = Snapshot {
            links: vec![
                link(2, "vmbr0", false, None),
                link(3, "vmbr1", true, None),
                link(4, "shim1", true, Some(3)),
                link(5, "virbr0", true, None),
                link(6, "br-isolated", false, None),
            ],
            ..Snapshot::default()
        };
        let bridges = Bridges {
            foreign: ["vmbr0", "vmbr1", "virbr0"].map(String::from).into(),
            ..Bridges::default()
        };
        assert_eq!(bridges.switching(&snapshot), [2, 3].into());
    }

    #[test]
    fn aliases_are_unique_and_routed() {
        for (bridge, count) in [
            ("172.18.0.1/24", 223),
            ("172.18.0.254/24", 222),
            ("172.18.0.100/24", 222),
            ("172.18.0.1/32", 0),
        ] {
            let bridge: Ipv4Net = bridge.parse().unwrap();
            let aliases: Vec<Ipv4Addr> = (0..300).filter_map(|index| alias(bridge, index)).collect();
            assert_eq!(aliases.len(), count, "{bridge}");
            assert!(aliases.is_sorted_by(|one, next| one > next));
            assert!(!aliases.contains(&bridge.addr()));
            assert!(
                aliases
                    .iter()
                    .all(|alias| alias_routes(bridge).any(|route| route.contains(alias)))
            );
        }
    }
}
