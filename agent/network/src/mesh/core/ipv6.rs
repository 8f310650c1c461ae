//! Finds the local containers that serve IPv6 clients of published ports. `agent/network/src/mesh/io/ipv6.rs`
//! configures them.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::api::advice::Advice;
use skep_model::api::finding::FindingId;
use skep_model::ingress_ipv6::LABEL;
use skep_model::{Assignments, PublishedServiceAssignment, TaskAssignment, v4};

use crate::core::endpoint::ConnectedEndpoint;
use crate::core::ports::{Port, group_by_cause, protocol_name, protocol_of};
use crate::core::problems::Problem;

/// A task's endpoint on the ingress network.
pub struct Backend<'a> {
    pub local: &'a ConnectedEndpoint,
    pub task: &'a TaskAssignment,
    pub service: &'a PublishedServiceAssignment,
}

impl Backend<'_> {
    /// Whether the user has turned IPv6 off in the container. The agent must not undo that.
    pub fn disables_ipv6(&self) -> bool {
        let value = self
            .task
            .spec
            .container
            .sysctls
            .get("net.ipv6.conf.all.disable_ipv6");
        value.is_some_and(|value| value != "0")
    }

    pub fn target_ports(&self) -> BTreeSet<Port> {
        let ports = self.service.ports.iter().filter_map(|port| {
            Some(Port {
                protocol: protocol_of(port.protocol)?,
                number: port.target_port.try_into().ok()?,
            })
        });
        ports.collect()
    }
}

pub fn backends<'a>(
    assignments: &'a Assignments,
    locals: &'a BTreeMap<String, ConnectedEndpoint>,
) -> Vec<Backend<'a>> {
    let locals: BTreeMap<_, _> = locals
        .values()
        .map(|local| ((local.vni, local.address), local))
        .collect();
    let backends = assignments.tasks.values().filter_map(|task| {
        let service = assignments.published.get(&task.service_id)?;
        let mut addresses = task.networks.iter().filter_map(|network| v4(&network.addresses));
        let local = *addresses.find_map(|address| locals.get(&(service.ingress_vni, address)))?;
        Some(Backend { local, task, service })
    });
    backends.collect()
}

/// Returns the warnings about a service that has IPv6 turned on, but listens on `ports` only for IPv4.
pub fn ipv4_only_warnings(service: &str, ports: &BTreeSet<Port>) -> Vec<Problem> {
    let ranges = group_by_cause(
        ports
            .iter()
            .map(|port| (port.number, protocol_name(port.protocol))),
    );
    let causes = ranges.map(|(ports, protocol)| format!("listens on port {ports}/{protocol} only for IPv4"));
    causes
        .map(|cause| ipv6_refused_warning(service, &cause))
        .collect()
}

pub fn ipv6_refused_warning(service: &str, cause: &str) -> Problem {
    let text = format!("service {service} refuses IPv6 clients: it {cause}");
    let command = format!("docker service update --detach --label-add {LABEL}=false {service}");
    let explanation = "make it listen on [::]. On a manager, look for its address in its log";
    let advice = Advice::new(explanation, format!("docker service logs --tail 20 {service}"));
    let advice = advice.or_last_resort("if it cannot, turn IPv6 off for it", "its IPv6 clients", command);
    Problem::warning(FindingId::Ipv4Only, text, advice).of_service(service)
}
