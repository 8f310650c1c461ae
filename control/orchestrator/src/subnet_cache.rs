//! Caches the parsed subnets and node addresses, for the search for a free subnet. The state stores them as
//! strings, and parsing them for thousands of networks and nodes takes milliseconds.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use skep_model::*;

use crate::shared_map::Records;

/// The reference count of each IP network.
type Counts = Arc<BTreeMap<IpNet, usize>>;

/// The parsed subnets and node addresses of an earlier `ClusterState`. The cache is never persisted. The
/// result of [`SubnetCache::updated`] does not depend on the age of the cache.
#[derive(Clone, Default)]
pub struct SubnetCache {
    nodes: Records<Node, NodeId>,
    networks: Records<Network, NetworkId>,
    /// The subnets of the swarm's networks, and the addresses of its nodes.
    pub(super) used: Counts,
    /// The hosts' local networks, which are not part of the swarm. If a swarm subnet overlaps such a network,
    /// either containers cannot reach that network or the node cannot create the overlay.
    pub(super) local: Counts,
}

impl SubnetCache {
    /// Returns the cache for these nodes and networks. Reads only those that have changed.
    pub fn updated(
        &self,
        nodes: &Records<Node, NodeId>,
        networks: &Records<Network, NetworkId>,
    ) -> SubnetCache {
        let mut used = self.used.clone();
        let mut local = self.local.clone();
        update_counts(&mut used, &self.networks, networks, parsed_subnets);
        update_counts(&mut used, &self.nodes, nodes, |node| {
            addresses_of(node).map(IpNet::from)
        });
        update_counts(&mut local, &self.nodes, nodes, local_networks_of);
        SubnetCache {
            nodes: nodes.clone(),
            networks: networks.clone(),
            used,
            local,
        }
    }
}

pub fn parsed_subnets(network: &Network) -> impl Iterator<Item = IpNet> {
    network
        .ipam
        .iter()
        .filter_map(|config| config.subnet.parse().ok())
}

/// The node's address, and its data path address if that differs.
pub fn addresses_of(node: &Node) -> impl Iterator<Item = IpAddr> {
    let second = Some(&node.data_path_address).filter(|second| **second != node.address);
    std::iter::once(&node.address)
        .chain(second)
        .filter_map(|text| text.parse().ok())
}

pub fn local_networks_of(node: &Node) -> impl Iterator<Item = IpNet> {
    let texts = node
        .description
        .iter()
        .flat_map(|description| &description.local_networks);
    texts.filter_map(|text| text.parse().ok())
}

fn update_counts<'a, T, K: Ord, I: Iterator<Item = IpNet>>(
    counts: &mut Counts,
    old: &'a Records<T, K>,
    new: &'a Records<T, K>,
    networks_of: impl Fn(&'a T) -> I,
) {
    for (_, old, new) in old.changes_to(new) {
        let counts = Arc::make_mut(counts);
        for net in new.into_iter().flat_map(|object| networks_of(object)) {
            *counts.entry(net).or_default() += 1;
        }
        for net in old.into_iter().flat_map(|object| networks_of(object)) {
            if let Some(count @ 2..) = counts.remove(&net) {
                counts.insert(net, count - 1);
            }
        }
    }
}

/// Two caches always compare equal, so that the cache does not affect the comparison of states.
impl PartialEq for SubnetCache {
    fn eq(&self, _: &SubnetCache) -> bool {
        true
    }
}

impl fmt::Debug for SubnetCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SubnetCache")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// A manager that has started from a snapshot has no cache, and must choose the same subnets as the
        /// others.
        #[test]
        fn the_cache_does_not_change_the_result(steps in prop::collection::vec((0..5_u8, 0..3_u8, 0..3_u8), 0..40)) {
            let (mut nodes, mut networks, mut cache) =
                <(Records<Node, NodeId>, Records<Network, NetworkId>, SubnetCache)>::default();
            for (step, id, part) in steps {
                let id = id.to_string();
                let subnet = format!("10.{part}.0.0/16");
                match step {
                    0 => {
                        let node = Arc::make_mut(nodes.get_or_default(&id.as_str().into()));
                        node.address = format!("10.{part}.0.1");
                        node.description.get_or_insert_default().local_networks.push(subnet);
                    }
                    1 => {
                        let ipam = vec![IpamConfig { subnet, ..IpamConfig::default() }];
                        networks.insert(id.into(), Arc::new(Network { ipam, ..Network::default() }));
                    }
                    2 => drop(nodes.remove(id.as_str())),
                    3 => drop(networks.remove(id.as_str())),
                    _ => cache = cache.updated(&nodes, &networks),
                }
                let fresh = SubnetCache::default().updated(&nodes, &networks);
                let cached = cache.updated(&nodes, &networks);
                prop_assert_eq!((cached.used, cached.local), (fresh.used, fresh.local));
            }
        }
    }
}
