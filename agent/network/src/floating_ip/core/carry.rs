//! Plans the changes to this node's interfaces: which ingress addresses and routes to add or remove, and in which order. The routes
//! lead to the addresses' subnets. `ingress/io/interfaces.rs` makes the changes, and sets how long an address stays after the agent
//! dies.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::core::floating_ips::Homes;

/// Skep's addresses and routes on this node, each with its interface index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Standing {
    pub addresses: BTreeSet<(u32, IpAddr)>,
    pub routes: BTreeSet<(u32, IpNet)>,
}

/// One change. Changes are applied in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    AddRoute(u32, IpNet),
    /// Adds the address or extends its lifetime.
    Carry(u32, IpAddr),
    PutDown(u32, IpAddr),
    RemoveRoute(u32, IpNet),
}

/// Plans the changes that give this node exactly the addresses of `held` (lease indexes). Existing addresses are renewed. They expire otherwise, so that a dead agent's address does not stay.
pub fn changes(homes: &Homes, held: &BTreeSet<u32>, standing: &Standing) -> Vec<Change> {
    let mut wanted = Standing::default();
    for (index, home) in homes {
        let Some(interface) = &home.interface else {
            continue;
        };
        if held.contains(index) {
            wanted.addresses.insert((interface.index, home.address));
        }
        // Every node installs the route in advance, because replies need it right at the takeover.
        wanted
            .routes
            .extend(interface.route.map(|subnet| (interface.index, subnet)));
    }
    let routes = wanted.routes.difference(&standing.routes);
    let old_addresses = standing.addresses.difference(&wanted.addresses);
    let old_routes = standing.routes.difference(&wanted.routes);
    let mut changes: Vec<Change> = routes.map(|&(at, subnet)| Change::AddRoute(at, subnet)).collect();
    changes.extend(
        wanted
            .addresses
            .iter()
            .map(|&(at, address)| Change::Carry(at, address)),
    );
    changes.extend(old_addresses.map(|&(at, address)| Change::PutDown(at, address)));
    changes.extend(old_routes.map(|&(at, subnet)| Change::RemoveRoute(at, subnet)));
    changes
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use proptest::prelude::*;

    use super::*;
    use crate::core::floating_ips::{Home, Interface};

    fn homes(routed: &[bool]) -> Homes {
        let home = |(n, &routed): (usize, &bool)| {
            let n = n as u8;
            let interface = Interface {
                index: u32::from(n % 3) + 2,
                name: String::new(),
                mac: [0; 6],
                carrier: true,
                own: None,
                router: None,
                route: routed.then(|| IpNet::new(Ipv4Addr::new(10, n, 0, 0).into(), 24).unwrap()),
            };
            let home = Home {
                address: IpAddr::from([10, n, 0, 9]),
                dedicated: false,
                interface: Some(interface),
                pair: false,
                unconfirmed: BTreeSet::new(),
            };
            (u32::from(n), home)
        };
        routed.iter().enumerate().map(home).collect()
    }

    fn apply(standing: &mut Standing, changes: &[Change]) {
        for change in changes {
            match *change {
                Change::AddRoute(at, subnet) => assert!(standing.routes.insert((at, subnet))),
                Change::Carry(at, address) => {
                    standing.addresses.insert((at, address));
                }
                Change::PutDown(at, address) => assert!(standing.addresses.remove(&(at, address))),
                Change::RemoveRoute(at, subnet) => assert!(standing.routes.remove(&(at, subnet))),
            }
        }
    }

    proptest! {
        #[test]
        fn whatever_stood_the_same_stands_after(
            before in prop::collection::vec(any::<bool>(), 0..6),
            after in prop::collection::vec(any::<bool>(), 0..6),
            held_before: BTreeSet<u32>,
            held in prop::collection::btree_set(0u32..6, 0..6),
        ) {
            let mut standing = Standing::default();
            apply(&mut standing, &changes(&homes(&before), &held_before, &Standing::default()));
            let wanted = homes(&after);
            let now = changes(&wanted, &held, &standing);
            apply(&mut standing, &now);
            let mut fresh = Standing::default();
            apply(&mut fresh, &changes(&wanted, &held, &Standing::default()));
            prop_assert_eq!(&standing, &fresh);
            // A second run only extends the lifetimes.
            let again = changes(&wanted, &held, &standing);
            prop_assert!(again.iter().all(|change| matches!(change, Change::Carry(..))));
            prop_assert_eq!(again.len(), standing.addresses.len());
        }
    }
}
