//! Chooses a new address when this node loses its address, for example through DHCP. The new address must be
//! on the same NIC, so that private traffic never leaves through a public NIC or a VPN.
//! `daemon/address_change.rs` makes the change.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use skep_network::links::core::interfaces::{Link, Snapshot};

/// A network interface (NIC), as recorded while it had one of this node's addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nic {
    pub name: String,
    /// The hardware address. Empty if the NIC has none, as with a VPN.
    pub mac: Vec<u8>,
    /// The addresses that the NIC also had when it was recorded. They are not new, so none of them can
    /// replace a lost address.
    pub other_addresses: Vec<IpAddr>,
}

/// Maps each address of this node to the NIC that has it, or had it last.
pub type NicsByAddress = BTreeMap<IpAddr, Nic>;

/// What happened to an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AddressChange {
    Unchanged(Nic),
    /// The same NIC has exactly one new address instead.
    Replaced(IpAddr),
    /// The address is gone, and there is no clear replacement.
    Gone,
}

impl Nic {
    fn from_link(link: &Link, address: IpAddr) -> Nic {
        let others = link.addresses.iter().filter(|other| **other != address);
        Nic {
            name: link.name.clone(),
            mac: link.mac.clone(),
            other_addresses: others.copied().collect(),
        }
    }

    /// Whether both records describe the same NIC. The name and the hardware address must both match, because
    /// NICs get renamed, and a VLAN has its parent's hardware address.
    pub fn is_same(&self, other: &Nic) -> bool {
        (&self.name, &self.mac) == (&other.name, &other.mac)
    }
}

pub fn detect_change(address: IpAddr, recorded: &NicsByAddress, snapshot: &Snapshot) -> AddressChange {
    if let Some(link) = snapshot.by_address(address) {
        return AddressChange::Unchanged(Nic::from_link(link, address));
    }
    let Some(nic) = recorded.get(&address) else {
        return AddressChange::Gone;
    };
    let links = snapshot
        .links
        .iter()
        .filter(|link| link.up && nic.is_same(&Nic::from_link(link, address)));
    let mut next = links.flat_map(|link| &link.addresses).filter(|next| {
        let is_useful = match next {
            // A NIC assigns itself a link-local address while no DHCP server responds.
            IpAddr::V4(v4) => !v4.is_link_local(),
            IpAddr::V6(v6) => !v6.is_unicast_link_local(),
        };
        is_useful && next.is_ipv4() == address.is_ipv4() && !nic.other_addresses.contains(next)
    });
    match (next.next(), next.next()) {
        (Some(next), None) => AddressChange::Replaced(*next),
        _ => AddressChange::Gone,
    }
}

/// Returns the NICs to record for this node's addresses, and whether any address has been replaced.
///
/// `settled` holds the addresses that were already checked since the agent started. For their NICs, the
/// recorded [`Nic::other_addresses`] are not updated. During an address change, some hosts have both the old
/// and the new address for a while. An update at that time would add the new address to `other_addresses`,
/// and an address in that list is never chosen as a replacement.
pub fn update_nics(
    addresses: &BTreeSet<IpAddr>,
    settled: &BTreeSet<IpAddr>,
    recorded: &NicsByAddress,
    snapshot: &Snapshot,
) -> (NicsByAddress, bool) {
    let mut nics = NicsByAddress::new();
    let mut has_moved = false;
    for &address in addresses {
        let before = recorded.get(&address).cloned();
        let nic = match detect_change(address, recorded, snapshot) {
            AddressChange::Unchanged(current) => {
                let settled = before.filter(|before| settled.contains(&address) && before.is_same(&current));
                Some(settled.unwrap_or(current))
            }
            AddressChange::Replaced(_) => {
                has_moved = true;
                before
            }
            AddressChange::Gone => before,
        };
        nics.extend(nic.map(|nic| (address, nic)));
    }
    (nics, has_moved)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn link(index: u32, name: &str, addresses: &[&str]) -> Link {
        Link {
            index,
            name: name.to_string(),
            mtu: 1500,
            up: true,
            running: true,
            mac: vec![0x52, 0x54, 0, 0, 0, index as u8],
            vxlan: None,
            addresses: addresses.iter().map(|text| ip(text)).collect(),
            ..Link::default()
        }
    }

    fn node(links: Vec<Link>) -> Snapshot {
        Snapshot {
            links,
            ..Snapshot::default()
        }
    }

    /// Returns what happens to 10.0.0.5 on the private interface when the node later has these links.
    fn later(links: Vec<Link>) -> AddressChange {
        let own = ip("10.0.0.5");
        let before = node(vec![
            link(1, "private", &["10.0.0.5", "10.9.0.1", "fe80::1"]),
            link(2, "public", &["203.0.113.5"]),
        ]);
        let AddressChange::Unchanged(nic) = detect_change(own, &NicsByAddress::new(), &before) else {
            panic!("it is there")
        };
        detect_change(own, &NicsByAddress::from([(own, nic)]), &node(links))
    }

    #[test]
    fn replacement_address_comes_from_same_nic() {
        let public = || link(2, "public", &["203.0.113.5"]);
        let private = |addresses: &[&str]| link(1, "private", addresses);
        assert_eq!(
            later(vec![private(&["10.9.0.1", "10.0.0.7", "fe80::1"]), public()]),
            AddressChange::Replaced(ip("10.0.0.7"))
        );
        // No new address, no reachable one, or more than one.
        assert_eq!(later(vec![private(&["10.9.0.1"]), public()]), AddressChange::Gone);
        assert_eq!(
            later(vec![private(&["169.254.7.7"]), public()]),
            AddressChange::Gone
        );
        assert_eq!(
            later(vec![private(&["10.0.0.7", "10.0.0.8"]), public()]),
            AddressChange::Gone
        );
        assert!(matches!(
            later(vec![private(&["10.0.0.5", "10.0.0.7"])]),
            AddressChange::Unchanged(_)
        ));
    }

    #[test]
    fn address_of_other_nic_is_no_replacement() {
        let vpn = || Link {
            mac: Vec::new(),
            ..link(3, "tun0", &["10.8.0.2"])
        };
        assert_eq!(
            later(vec![link(2, "public", &["203.0.113.5", "203.0.113.6"]), vpn()]),
            AddressChange::Gone
        );
        // The names were swapped, or another interface replaced the private one.
        assert_eq!(
            later(vec![link(2, "private", &["203.0.113.5"])]),
            AddressChange::Gone
        );
        // A VLAN on the same interface.
        assert_eq!(
            later(vec![link(1, "private.7", &["10.7.0.1"])]),
            AddressChange::Gone
        );
        // The address itself may move to another interface.
        assert!(matches!(
            later(vec![link(4, "bond0", &["10.0.0.5"])]),
            AddressChange::Unchanged(_)
        ));
    }

    #[test]
    fn address_added_before_removal_is_the_replacement() {
        let own = BTreeSet::from([ip("10.0.0.5")]);
        let scan = |settled: &BTreeSet<IpAddr>, known: &NicsByAddress, addresses: &[&str]| {
            update_nics(&own, settled, known, &node(vec![link(1, "eth0", addresses)]))
        };
        let (nics, _) = scan(&BTreeSet::new(), &NicsByAddress::new(), &["10.0.0.5"]);
        let (nics, has_moved) = scan(&own, &nics, &["10.0.0.5", "10.0.0.7"]);
        assert!(!has_moved);
        let (after, has_moved) = scan(&own, &nics, &["10.0.0.7"]);
        assert!(has_moved);
        assert_eq!(after, nics, "it is remembered until the node has moved");
    }

    #[test]
    fn address_without_known_nic_has_no_replacement() {
        let behind_nat = ip("198.51.100.1");
        let now = node(vec![link(1, "eth0", &["10.0.0.5"])]);
        assert_eq!(
            detect_change(behind_nat, &NicsByAddress::new(), &now),
            AddressChange::Gone
        );
    }
}
