//! Selects the assignments that give a batch of traffic its names. A batch concerns few of the tasks on a
//! large network.

use std::collections::BTreeSet;
use std::net::IpAddr;

use skep_model::{Address, Assignments, ServiceId};

use super::FlowAggregator;
use crate::core::endpoint::Endpoints;

impl FlowAggregator {
    /// Merges what [`Self::take_flows`] needs from several versions of the assignments. Later versions take
    /// precedence.
    pub fn excerpt(&self, versions: &[&Assignments], locals: &Endpoints) -> Assignments {
        let mut addresses: BTreeSet<IpAddr> = self.queries.hidden_addresses().collect();
        addresses.extend(locals.values().flat_map(|local| local.addresses()));
        for sample in self.samples.keys() {
            let ends = sample.endpoints.into_iter().flat_map(|(from, to)| [from, to]);
            addresses.extend(ends.chain(sample.task).map(|end| end.ip()));
        }
        let is_named = |own: &[Address]| own.iter().any(|address| addresses.contains(&address.ip()));
        let mut excerpt = Assignments::default();
        let mut services: BTreeSet<&ServiceId> = BTreeSet::new();
        for endpoint in versions.iter().flat_map(|version| version.endpoints.values()) {
            if is_named(&endpoint.addresses) {
                services.insert(&endpoint.service_id);
                excerpt.put(endpoint.clone());
            }
        }
        for version in versions {
            for service in version.services.values() {
                if services.contains(&service.service_id) || is_named(&service.vips) {
                    excerpt.put(service.clone());
                }
            }
            excerpt.extend([Assignments {
                swarm: version.swarm.clone(),
                peers: version.peers.clone(),
                published: version.published.clone(),
                floating_ips: version.floating_ips.clone(),
                networks: version.networks.clone(),
                tasks: version.tasks.clone(),
                ..Assignments::default()
            }]);
        }
        excerpt
    }
}
