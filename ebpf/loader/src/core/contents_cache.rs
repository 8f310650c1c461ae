//! Computes the contents of the maps without building the entries of unchanged endpoints and VIPs again.
//!
//! `map_contents.rs` runs on the changed members and on those that they depend on. Its entries for the
//! changed members replace the previous ones. Changed networks, or a changed list of VIPs, build all entries.

use std::collections::{BTreeMap, BTreeSet};

use skep_ebpf_common::{BackendKey, BackendValue, EndpointKey, EndpointValue};

use crate::core::map_contents::{Contents, Members, contents, contents_with, endpoint_key};
use crate::tables::{EndpointEntry, NetworkEntry, ServiceEntry, Tables};

/// The inputs of the last call, and the resulting contents of `ENDPOINTS` and `BACKENDS`.
#[derive(Debug, Default)]
pub struct ContentsCache {
    networks: Vec<NetworkEntry>,
    endpoints: Vec<EndpointEntry>,
    services: Vec<ServiceEntry>,
    endpoint_values: BTreeMap<EndpointKey, EndpointValue>,
    backend_values: BTreeMap<BackendKey, BackendValue>,
}

impl ContentsCache {
    /// Gives the same result as [`contents()`]. Between two calls, `actual` may change only towards the last
    /// result.
    pub fn contents(
        &mut self,
        tables: &Tables,
        actual: &BTreeMap<EndpointKey, EndpointValue>,
        macs: &BTreeMap<u32, [u8; 6]>,
    ) -> Contents {
        let has_same_vips = self
            .services
            .iter()
            .map(vip_key)
            .eq(tables.services.iter().map(vip_key));
        let mut result;
        if has_same_vips && self.networks == tables.networks {
            let (stale, vips) = self.stale_keys(tables, actual);
            result = contents_with(tables, &excerpt(tables, &stale, &vips), actual, macs);
            self.patch(&result, &stale, &vips);
            result.endpoints = self.endpoint_values.clone();
            result.backends = self.backend_values.clone();
        } else {
            result = contents(tables, actual, macs);
            self.endpoint_values = result.endpoints.clone();
            self.backend_values = result.backends.clone();
        }
        self.networks.clone_from(&tables.networks);
        self.endpoints.clone_from(&tables.endpoints);
        self.services.clone_from(&tables.services);
        result
    }

    /// Returns the endpoints and the VIPs whose entries must be built. The local endpoints are always among
    /// them, because they have entries in other maps too.
    fn stale_keys(
        &self,
        tables: &Tables,
        actual: &BTreeMap<EndpointKey, EndpointValue>,
    ) -> (BTreeSet<EndpointKey>, BTreeSet<EndpointKey>) {
        let mut stale = changed_endpoints(&self.endpoints, &tables.endpoints);
        let locals = tables.endpoints.iter().filter(|entry| entry.local.is_some());
        stale.extend(locals.map(key));
        let mut vips = BTreeSet::new();
        for (old, new) in self.services.iter().zip(&tables.services) {
            if old != new {
                stale.extend(backend_keys(old).chain(backend_keys(new)));
                vips.insert(vip_key(new));
            }
        }
        // A draining task keeps its VIP only if that VIP is in the excerpt.
        let kept = stale.iter().filter_map(|endpoint| {
            Some(EndpointKey {
                network: endpoint.network,
                address: actual.get(endpoint)?.vip,
            })
        });
        let kept: BTreeSet<EndpointKey> = kept.collect();
        for service in &tables.services {
            let vip = vip_key(service);
            if kept.contains(&vip)
                || stale.contains(&vip)
                || backend_keys(service).any(|backend| stale.contains(&backend))
            {
                vips.insert(vip);
            }
        }
        (stale, vips)
    }

    fn patch(&mut self, part: &Contents, stale: &BTreeSet<EndpointKey>, vips: &BTreeSet<EndpointKey>) {
        for endpoint in stale.union(vips) {
            match part.endpoints.get(endpoint) {
                Some(value) => self.endpoint_values.insert(*endpoint, *value),
                None => self.endpoint_values.remove(endpoint),
            };
        }
        for vip in vips {
            for slot in 0..u32::MAX {
                let backend = BackendKey {
                    network: vip.network,
                    slot,
                    vip: vip.address,
                };
                if let Some(value) = part.backends.get(&backend) {
                    self.backend_values.insert(backend, *value);
                } else if self.backend_values.remove(&backend).is_none() {
                    break;
                }
            }
        }
    }
}

/// Returns the members that decide the entries of `stale` and `vips`.
fn excerpt<'a>(
    tables: &'a Tables,
    stale: &BTreeSet<EndpointKey>,
    vips: &BTreeSet<EndpointKey>,
) -> Members<'a> {
    let mut needed = stale | vips;
    for service in &tables.services {
        if vips.contains(&vip_key(service)) {
            needed.extend(backend_keys(service));
        }
    }
    let (endpoints, services) = (tables.endpoints.iter(), tables.services.iter());
    Members {
        endpoints: endpoints.filter(|entry| needed.contains(&key(entry))).collect(),
        services: services
            .filter(|entry| needed.contains(&vip_key(entry)))
            .collect(),
    }
}

/// Returns the keys of the endpoints that differ. If the lists are not sorted, it may return more keys.
fn changed_endpoints(old: &[EndpointEntry], new: &[EndpointEntry]) -> BTreeSet<EndpointKey> {
    let mut changed = BTreeSet::new();
    let mut old = old.iter().peekable();
    for entry in new {
        while let Some(gone) = old.next_if(|other| (other.vni, other.address) < (entry.vni, entry.address)) {
            changed.insert(key(gone));
        }
        if old.next_if_eq(&entry).is_none() {
            changed.insert(key(entry));
        }
    }
    changed.extend(old.map(key));
    changed
}

fn key(entry: &EndpointEntry) -> EndpointKey {
    endpoint_key(entry.vni, entry.address)
}

fn vip_key(service: &ServiceEntry) -> EndpointKey {
    endpoint_key(service.vni, service.vip)
}

fn backend_keys(service: &ServiceEntry) -> impl Iterator<Item = EndpointKey> {
    let vni = service.vni;
    service
        .backends
        .iter()
        .map(move |backend| endpoint_key(vni, *backend))
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv6Addr};

    use proptest::prelude::*;

    use super::*;
    use crate::tables::LocalEndpoint;

    /// There are few addresses, so that endpoints, backends and VIPs often share one.
    fn ip(number: u8) -> IpAddr {
        match number % 12 {
            host @ 0..9 => IpAddr::from([10, 0, 1, host]),
            host => Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, host.into()).into(),
        }
    }

    fn network(encrypted: bool) -> NetworkEntry {
        NetworkEntry {
            vni: 4097,
            subnet: "10.0.1.0/24".parse().unwrap(),
            more_subnets: Vec::new(),
            gateway: ip(1),
            mtu: 1450,
            internal: false,
            ingress: false,
            encrypted,
        }
    }

    fn edit(tables: &mut Tables, [kind, a, b, c]: [u8; 4]) {
        let vni = 4097 + u32::from(c > 220);
        let service = usize::from(a) % tables.services.len().max(1);
        match (kind % 16, tables.services.get_mut(service)) {
            (0, _) => tables.networks = vec![network(a < 128)],
            (1, Some(_)) => drop(tables.services.remove(service)),
            (2 | 3, _) => tables.services.push(ServiceEntry {
                vni,
                vip: ip(a),
                backends: vec![ip(b)],
                prefers_local: false,
            }),
            (4, Some(service)) => service.prefers_local ^= true,
            (5 | 6, Some(service)) => service.backends.push(ip(b)),
            (7, Some(service)) => service.backends.truncate(usize::from(b % 2)),
            (8, _) => tables.endpoints.sort_by_key(|entry| (entry.vni, entry.address)),
            (9 | 10, _) => tables.endpoints.retain(|entry| entry.address != ip(a)),
            _ => tables.endpoints.push(EndpointEntry {
                vni,
                address: ip(a),
                node: u32::from(b % 3),
                local: (b < 40).then_some(LocalEndpoint {
                    ifindex: u32::from(b) + 1,
                    container: 1,
                    is_leaf: c < 128,
                }),
            }),
        }
    }

    proptest! {
        #[test]
        fn cached_contents_equal_the_full_ones(
            history in prop::collection::vec(any::<([u8; 4], u8)>(), 1..80),
        ) {
            let (mut tables, mut cache) = (Tables::default(), ContentsCache::default());
            let (mut actual, macs) = (BTreeMap::new(), BTreeMap::new());
            for (change, outcome) in history {
                edit(&mut tables, change);
                if outcome < 60 {
                    continue;
                }
                let full = contents(&tables, &actual, &macs);
                prop_assert_eq!(&cache.contents(&tables, &actual, &macs), &full);
                // A failed sync writes only some entries, and removes none.
                match outcome {
                    60..100 => actual.extend(full.endpoints.into_iter().take(usize::from(outcome % 8))),
                    _ => actual = full.endpoints,
                }
            }
        }
    }

    #[test]
    fn one_changed_task_needs_only_its_service() {
        let mut tables = Tables::default();
        for number in 0..100 {
            let address = IpAddr::from([10, 0, 1, number]);
            tables.endpoints.push(EndpointEntry {
                vni: 4097,
                address,
                node: 2,
                local: None,
            });
            tables.services.push(ServiceEntry {
                vni: 4097,
                vip: IpAddr::from([10, 0, 2, number]),
                backends: vec![address],
                prefers_local: false,
            });
        }
        let mut cache = ContentsCache::default();
        let actual = cache
            .contents(&tables, &BTreeMap::new(), &BTreeMap::new())
            .endpoints;
        tables.endpoints[50].node = 3;
        let (stale, vips) = cache.stale_keys(&tables, &actual);
        let members = excerpt(&tables, &stale, &vips);
        assert_eq!(members.endpoints, [&tables.endpoints[50]]);
        assert_eq!(members.services, [&tables.services[50]]);
    }
}
