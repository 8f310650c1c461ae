//! Plans the changes to this node's interfaces: which floating IPs and routes to add or remove, and in which
//! order. The routes lead to the addresses' subnets. `floating_ip/io/interface_addresses.rs` makes the
//! changes.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::floating_ip::core::placement::Placements;

/// Skep's addresses and routes on this node, each with its interface index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Installed {
    pub addresses: BTreeSet<(u32, IpAddr)>,
    pub routes: BTreeSet<(u32, IpNet)>,
}

/// A change to the interface with the given index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    AddRoute(u32, IpNet),
    /// Adds the address or extends its lifetime.
    AddAddress(u32, IpAddr),
    RemoveAddress(u32, IpAddr),
    RemoveRoute(u32, IpNet),
}

/// Plans the changes that leave this node with exactly the floating IPs whose lease indexes are in `active`.
/// Addresses that are already installed are renewed. They have a limited lifetime, so that they disappear
/// when the agent dies.
pub fn plan_changes(placements: &Placements, active: &BTreeSet<u32>, installed: &Installed) -> Vec<Change> {
    let mut desired = Installed::default();
    for (index, placement) in placements {
        let Some(interface) = &placement.interface else {
            continue;
        };
        if active.contains(index) {
            desired.addresses.insert((interface.index, placement.address));
        }
        // Install the route to the floating IP's subnet even if this node is not the active node. Replies
        // need the route as soon as a takeover happens.
        desired
            .routes
            .extend(interface.route.map(|subnet| (interface.index, subnet)));
    }
    let routes = desired.routes.difference(&installed.routes);
    let old_addresses = installed.addresses.difference(&desired.addresses);
    let old_routes = installed.routes.difference(&desired.routes);
    let mut changes: Vec<Change> = routes
        .map(|&(ifindex, subnet)| Change::AddRoute(ifindex, subnet))
        .collect();
    changes.extend(
        desired
            .addresses
            .iter()
            .map(|&(ifindex, address)| Change::AddAddress(ifindex, address)),
    );
    changes.extend(old_addresses.map(|&(ifindex, address)| Change::RemoveAddress(ifindex, address)));
    changes.extend(old_routes.map(|&(ifindex, subnet)| Change::RemoveRoute(ifindex, subnet)));
    changes
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use proptest::prelude::*;

    use super::*;
    use crate::floating_ip::core::placement::{Interface, Placement};

    fn placements(routed: &[bool]) -> Placements {
        let placement = |(n, &routed): (usize, &bool)| {
            let n = n as u8;
            let interface = Interface {
                index: u32::from(n % 3) + 2,
                name: String::new(),
                mac: [0; 6],
                carrier: true,
                local_address: None,
                router: None,
                route: routed.then(|| IpNet::new(Ipv4Addr::new(10, n, 0, 0).into(), 24).unwrap()),
            };
            let placement = Placement {
                address: IpAddr::from([10, n, 0, 9]),
                dedicated: false,
                interface: Some(interface),
                is_two_node: false,
                has_hook: false,
                allows_minority: false,
                unconfirmed: BTreeSet::new(),
            };
            (u32::from(n), placement)
        };
        routed.iter().enumerate().map(placement).collect()
    }

    fn apply(installed: &mut Installed, changes: &[Change]) {
        for change in changes {
            match *change {
                Change::AddRoute(at, subnet) => assert!(installed.routes.insert((at, subnet))),
                Change::AddAddress(at, address) => {
                    installed.addresses.insert((at, address));
                }
                Change::RemoveAddress(at, address) => assert!(installed.addresses.remove(&(at, address))),
                Change::RemoveRoute(at, subnet) => assert!(installed.routes.remove(&(at, subnet))),
            }
        }
    }

    proptest! {
        #[test]
        fn plan_converges_from_any_state(
            before in prop::collection::vec(any::<bool>(), 0..6),
            after in prop::collection::vec(any::<bool>(), 0..6),
            held_before: BTreeSet<u32>,
            held in prop::collection::btree_set(0u32..6, 0..6),
        ) {
            let mut installed = Installed::default();
            apply(&mut installed, &plan_changes(&placements(&before), &held_before, &Installed::default()));
            let desired = placements(&after);
            let now = plan_changes(&desired, &held, &installed);
            apply(&mut installed, &now);
            let mut fresh = Installed::default();
            apply(&mut fresh, &plan_changes(&desired, &held, &Installed::default()));
            prop_assert_eq!(&installed, &fresh);
            // A second run only extends the lifetimes.
            let again = plan_changes(&desired, &held, &installed);
            prop_assert!(again.iter().all(|change| matches!(change, Change::AddAddress(..))));
            prop_assert_eq!(again.len(), installed.addresses.len());
        }
    }
}
