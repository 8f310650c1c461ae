//! The clients that `skep ingress deny` has banned. The gateway checks only the client addresses that a
//! trusted proxy reports. Banned clients that connect directly are stopped by the node's data plane.

use std::collections::{BTreeSet, HashSet};
use std::net::IpAddr;

use ipnet::IpNet;
use skep_routing::feed::DenyUpdate;

/// The router name under which the requests of banned clients are counted.
pub const ROUTER: &str = "deny-list@internal";

#[derive(Debug, Default)]
pub struct DenyList {
    banned: NetworkSet,
    exempt: NetworkSet,
}

impl DenyList {
    pub fn update(&mut self, update: &DenyUpdate) {
        self.banned.extend(&update.added);
        for network in &update.removed {
            self.banned.networks.remove(network);
        }
        self.exempt = NetworkSet::default();
        self.exempt.extend(&update.exempt);
    }

    pub fn is_banned(&self, client: IpAddr) -> bool {
        self.banned.contains(client) && !self.exempt.contains(client)
    }
}

/// A set of networks. A search takes one lookup for each prefix length.
#[derive(Debug, Default)]
struct NetworkSet {
    networks: HashSet<IpNet>,
    /// The prefix lengths of all networks that were ever added to the set.
    lengths: BTreeSet<u8>,
}

impl NetworkSet {
    fn extend(&mut self, networks: &[IpNet]) {
        self.networks.extend(networks);
        self.lengths.extend(networks.iter().map(IpNet::prefix_len));
    }

    fn contains(&self, address: IpAddr) -> bool {
        let lengths = self.lengths.iter();
        let mut candidates = lengths.filter_map(|length| IpNet::new(address.to_canonical(), *length).ok());
        candidates.any(|network| self.networks.contains(&network.trunc()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bans_cover_their_networks_except_for_exempt_clients() {
        let networks = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect();
        let mut list = DenyList::default();
        list.update(&DenyUpdate {
            added: networks(&["192.0.2.0/24", "192.0.2.7/32", "198.51.100.1/32", "2001:db8::/32"]),
            ..DenyUpdate::default()
        });
        list.update(&DenyUpdate {
            removed: networks(&["192.0.2.7/32", "198.51.100.1/32"]),
            exempt: networks(&["192.0.2.0/30"]),
            ..DenyUpdate::default()
        });
        for client in ["192.0.2.7", "::ffff:192.0.2.7", "2001:db8:1::1"] {
            assert!(list.is_banned(client.parse().unwrap()), "{client}");
        }
        for client in ["192.0.2.1", "198.51.100.1", "2001:db9::1"] {
            assert!(!list.is_banned(client.parse().unwrap()), "{client}");
        }
    }
}
