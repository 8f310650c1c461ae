//! Allocates IP addresses for containers and services. Each gets the requested address, or else the next free
//! address. A freed address is quarantined for a while: it is reused only if no other address is left.
//! `address_quarantine.rs` defines how long the quarantine lasts.
//!
//! Each command has its own allocator, which reads a network's addresses from the state when the command
//! first needs them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use skep_model::*;

use super::{Family, from_u128, is_host, subnets_of, to_u128};
use crate::state::*;

/// Why a requested address cannot be allocated.
#[derive(Debug, PartialEq, Eq)]
pub enum Unavailable {
    /// The address is outside of the network's subnets, or is the network or broadcast address of a subnet.
    Outside,
    /// The address is in use, or a container on a lost node may still use it.
    InUse,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Usage {
    pub subnet: String,
    /// The number of addresses that cannot be allocated. Includes the subnet's network and broadcast
    /// addresses.
    pub used: u64,
    /// The number of free addresses in the subnet's IP range.
    pub free: u64,
}

#[derive(Default)]
struct NetworkAddresses {
    used: BTreeSet<IpAddr>,
    /// Recently freed addresses, each with the end of its quarantine. Until then, the address is reused only
    /// as a last resort.
    quarantined: BTreeMap<IpAddr, Timestamp>,
    /// The quarantined addresses that are still free, sorted by the end of their quarantine.
    queue: BTreeSet<(Timestamp, IpAddr)>,
}

impl NetworkAddresses {
    fn read(state: &ClusterState, now: Timestamp, network_id: &NetworkId) -> NetworkAddresses {
        let configs = state
            .networks
            .get(network_id)
            .into_iter()
            .flat_map(|network| &network.ipam);
        let reserved =
            configs.flat_map(|config| [&config.gateway].into_iter().chain(config.reserved.values()));
        let vips = state
            .services
            .by(By::Network, network_id)
            .flat_map(|service| &service.vips);
        let vips = vips
            .filter(|vip| vip.network_id == network_id)
            .map(|vip| &vip.address);
        let tasks = state
            .tasks
            .by(By::Network, network_id)
            .filter(|task| holds_addresses(task));
        let attachments = state
            .attachments
            .by(By::Network, network_id)
            .map(|attachment| &attachment.network);
        let attached = tasks.flat_map(|task| &task.networks).chain(attachments);
        let attached = attached
            .filter(|on| on.network_id == network_id)
            .flat_map(|on| &on.addresses);
        let allocated = vips.chain(attached).map(|address| address.ip());
        let mut addresses = NetworkAddresses {
            used: reserved
                .filter_map(|text| parse_ip(text))
                .chain(allocated)
                .collect(),
            ..NetworkAddresses::default()
        };
        // This loop must run after `used` is filled, so that a quarantined address that was already reused
        // stays marked as in use.
        for (address, entry) in state
            .quarantined
            .in_network(network_id)
            .filter(|(_, entry)| entry.until > now)
        {
            if entry.is_reserved() {
                addresses.take(address.addr());
            } else {
                addresses.quarantine(address.addr(), entry.until);
            }
        }
        addresses
    }

    /// Marks the address as used. Returns `false` if it was already in use.
    fn take(&mut self, address: IpAddr) -> bool {
        if let Some(until) = self.quarantined.get(&address) {
            self.queue.remove(&(*until, address));
        }
        self.used.insert(address)
    }

    fn release(&mut self, address: IpAddr) {
        self.used.remove(&address);
        if let Some(until) = self.quarantined.get(&address) {
            self.queue.insert((*until, address));
        }
    }

    fn quarantine(&mut self, address: IpAddr, until: Timestamp) {
        if !self.used.contains(&address) {
            self.quarantined.insert(address, until);
            self.queue.insert((until, address));
        }
    }

    /// Whether the address is neither in use nor quarantined.
    fn is_fresh(&self, address: &IpAddr) -> bool {
        !self.used.contains(address) && !self.quarantined.contains_key(address)
    }
}

/// Tracks the addresses in use while one command is applied.
pub struct AddressAllocator {
    /// The state when the allocator was created.
    state: ClusterState,
    now: Timestamp,
    networks: BTreeMap<NetworkId, NetworkAddresses>,
    /// For each subnet, the address at which the next search begins. All addresses below it are in use or
    /// quarantined. That stays true, because nothing is freed while the allocator exists.
    cursor: BTreeMap<(NetworkId, IpNet), u128>,
}

impl AddressAllocator {
    pub fn new(state: &ClusterState, now: Timestamp) -> AddressAllocator {
        AddressAllocator {
            state: state.clone(),
            now,
            networks: BTreeMap::new(),
            cursor: BTreeMap::new(),
        }
    }

    fn addresses_mut(&mut self, network_id: &NetworkId) -> &mut NetworkAddresses {
        let entry = self.networks.entry(network_id.clone());
        entry.or_insert_with(|| NetworkAddresses::read(&self.state, self.now, network_id))
    }

    /// Allocates one address for each address family of the network. Allocates nothing if any family has no
    /// free address.
    pub fn allocate(&mut self, network: &Network) -> Option<Vec<Address>> {
        let mut taken = Vec::new();
        for family in Family::ALL {
            if subnets_of(network, family).next().is_none() {
                continue;
            }
            match self.allocate_one(network, family) {
                Some(address) => taken.push(address),
                None => {
                    self.release(network, &taken);
                    return None;
                }
            }
        }
        (!taken.is_empty()).then_some(taken)
    }

    /// Allocates one address. Tries the subnets in round-robin order, and takes the lowest address in a
    /// subnet that is neither in use nor quarantined. If only quarantined addresses are left, takes the one
    /// that has been free longest.
    pub fn allocate_one(&mut self, network: &Network, family: Family) -> Option<Address> {
        let subnets: Vec<(IpNet, IpNet)> = subnets_of(network, family)
            .map(|(config, subnet)| (subnet, config.range.parse().unwrap_or(subnet)))
            .collect();
        let addresses = self.networks.entry(network.id.clone());
        let addresses =
            addresses.or_insert_with(|| NetworkAddresses::read(&self.state, self.now, &network.id));
        // The number of allocated addresses determines which subnet is tried first, so no round-robin
        // position is stored.
        let offset = match subnets.len() {
            1 => 0,
            _ => {
                let quarantined = addresses.queue.iter().map(|(_, address)| address);
                let all = addresses.used.iter().chain(quarantined);
                all.filter(|a| Family::from_ip(**a) == family).count()
            }
        };
        for (subnet, pool) in (0..subnets.len()).map(|n| subnets[(offset + n) % subnets.len()]) {
            let key = (network.id.clone(), subnet);
            let start = *self.cursor.get(&key).unwrap_or(&to_u128(pool.network()));
            let found = (start..=to_u128(pool.broadcast()))
                .filter_map(|at| from_u128(family, at))
                .find(|address| is_host(&subnet, *address) && addresses.is_fresh(address));
            if let Some(address) = found {
                addresses.take(address);
                self.cursor.insert(key, to_u128(address));
                return IpNet::new(address, subnet.prefix_len()).ok().map(Address::from);
            }
            self.cursor.insert(key, u128::MAX);
        }
        let (address, subnet) = addresses.queue.iter().find_map(|(_, address)| {
            let mut subnets = subnets.iter();
            let containing =
                subnets.find(|(subnet, pool)| pool.contains(address) && is_host(subnet, *address));
            Some((*address, containing?.0))
        })?;
        addresses.take(address);
        IpNet::new(address, subnet.prefix_len()).ok().map(Address::from)
    }

    fn release(&mut self, network: &Network, addresses: &[Address]) {
        for address in addresses.iter().map(|a| a.ip()) {
            self.addresses_mut(&network.id).release(address);
        }
    }

    pub fn usage(&mut self, network: &Network) -> Vec<Usage> {
        let used = &self.addresses_mut(&network.id).used;
        let subnet_usage = |config: &IpamConfig| {
            let subnet: IpNet = config.subnet.parse().ok()?;
            let range = config.range.parse().unwrap_or(subnet);
            let within = |net: &IpNet| used.iter().filter(|a| net.contains(*a)).count() as u64;
            // Counts the network and broadcast addresses, which no endpoint can have.
            let reserved_count = |net: &IpNet| {
                let ends = [subnet.network(), subnet.broadcast()];
                ends.iter()
                    .filter(|a| net.contains(*a) && !is_host(&subnet, **a) && !used.contains(a))
                    .count() as u64
            };
            let size = 1_u64
                .checked_shl(u32::from(range.max_prefix_len() - range.prefix_len()))
                .unwrap_or(u64::MAX);
            Some(Usage {
                subnet: config.subnet.clone(),
                used: within(&subnet) + reserved_count(&subnet),
                free: size.saturating_sub(within(&range) + reserved_count(&range)),
            })
        };
        network.ipam.iter().filter_map(subnet_usage).collect()
    }

    /// Allocates the address that a user requested.
    pub fn allocate_requested(&mut self, network: &Network, address: IpAddr) -> Result<Address, Unavailable> {
        let (_, subnet) = subnets_of(network, Family::from_ip(address))
            .find(|(_, s)| is_host(s, address))
            .ok_or(Unavailable::Outside)?;
        let address = IpNet::new(address, subnet.prefix_len()).map_err(|_| Unavailable::Outside)?;
        match self.addresses_mut(&network.id).take(address.addr()) {
            true => Ok(address.into()),
            false => Err(Unavailable::InUse),
        }
    }

    /// Whether each of the networks has a free address. This check allocates nothing.
    pub fn has_free_addresses<'a>(&mut self, mut networks: impl Iterator<Item = &'a Network>) -> bool {
        networks.all(|network| {
            let Some(taken) = self.allocate(network) else {
                return false;
            };
            self.release(network, &taken);
            true
        })
    }
}
