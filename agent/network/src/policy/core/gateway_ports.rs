//! Finds the ports at which the gateway may connect to each service and plain container: the ports of its
//! routes, and those that `forwardauth` middlewares name.

use std::collections::{BTreeMap, BTreeSet};

use skep_ebpf_loader::{MAX_PORT_RANGES, PortRange};
use skep_model::{Assignments, WorkloadAssignment};
use skep_routing::backend_ports::{auth_servers, is_enabled, routed};
use skep_routing::settings::Settings;

/// Returns the allowed ports of each workload. Empty on a node without a gateway, which gets no routes.
pub fn allowed(assignments: &Assignments) -> Vec<(&WorkloadAssignment, Vec<PortRange>)> {
    let Some(gateway) = assignments.gateways.values().next() else {
        return Vec::new();
    };
    // The gateway reports invalid settings.
    let (settings, _) = Settings::read(&gateway.labels);
    let mut by_id: BTreeMap<&str, BTreeSet<u16>> = BTreeMap::new();
    let mut middlewares = vec![(&gateway.labels, &gateway.hosts)];
    for service in assignments.exposed.values() {
        if !service.network_id.is_empty() {
            let ports = by_id.entry(service.service_id.as_str()).or_default();
            ports.extend(routed(&service.labels, &settings));
        }
        if is_enabled(&service.labels, &settings) {
            middlewares.push((&service.labels, &service.hosts));
        }
    }
    for (labels, hosts) in middlewares {
        for (name, port) in auth_servers(labels) {
            for id in hosts.get(&name).into_iter().flat_map(|host| &host.ids) {
                by_id.entry(id.as_str()).or_default().insert(port);
            }
        }
    }
    let owners = assignments.endpoints.values().filter_map(|endpoint| {
        let id = match endpoint.service_id.as_str() {
            "" => endpoint.id.as_str(),
            service => service,
        };
        Some((endpoint.workload.as_ref()?, to_ranges(&by_id.remove(id)?)))
    });
    owners.collect()
}

/// Returns one range for each port. If there are too many ports for a rule, the last range spans the rest.
fn to_ranges(ports: &BTreeSet<u16>) -> Vec<PortRange> {
    let single = |port: &u16| PortRange {
        first: *port,
        last: *port,
        protocols: PortRange::TCP,
    };
    let mut ranges: Vec<PortRange> = ports.iter().take(MAX_PORT_RANGES).map(single).collect();
    if let (Some(range), Some(highest)) = (ranges.last_mut(), ports.last()) {
        range.last = *highest;
    }
    ranges
}

#[cfg(test)]
mod tests {
    use skep_model::{
        EndpointAssignment, ExposedServiceAssignment, GatewayAssignment, HostResolution, Labels,
    };

    use super::*;

    #[test]
    fn only_routes_and_middlewares_open_ports() {
        let mut assignments = Assignments::single(GatewayAssignment::default());
        let auth = HostResolution {
            ids: vec!["auth".to_string()],
            ..HostResolution::default()
        };
        assignments.put(ExposedServiceAssignment {
            service_id: "web".into(),
            network_id: "app".into(),
            labels: Labels::from([
                ("skep.http.port".into(), "80".into()),
                (
                    "skep.http.middlewares.a.forwardauth.address".into(),
                    "http://sso:9091".into(),
                ),
            ]),
            hosts: BTreeMap::from([("sso".to_string(), auth)]),
            ..ExposedServiceAssignment::default()
        });
        for (name, service) in [("auth", ""), ("db", "db"), ("web", "web")] {
            assignments.put(EndpointAssignment {
                id: name.to_string(),
                service_id: service.into(),
                workload: Some(WorkloadAssignment {
                    name: name.to_string(),
                    ..WorkloadAssignment::default()
                }),
                ..EndpointAssignment::default()
            });
        }
        let found = allowed(&assignments).into_iter();
        let found: BTreeMap<&str, _> = found.map(|(owner, ports)| (owner.name.as_str(), ports)).collect();
        let only = |port: u16| to_ranges(&BTreeSet::from([port]));
        assert_eq!(found, BTreeMap::from([("auth", only(9091)), ("web", only(80))]));
    }

    #[test]
    fn no_routed_port_is_left_out() {
        let ranges = to_ranges(&(1..=20).map(|number| number * 10).collect());
        let bounds = Vec::from_iter(ranges.iter().map(|range| (range.first, range.last)));
        assert_eq!(bounds[14..], [(150, 150), (160, 200)]);
    }
}
