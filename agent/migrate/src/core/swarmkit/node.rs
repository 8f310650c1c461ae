//! Reads a Docker Swarm node's labels, role and availability. Also reads enough of the node's description to
//! recognize the host.

use std::net::SocketAddr;

use skep_model::*;

use super::shared_messages::{annotations, meta, platform, resources};
use crate::core::protobuf::Message;

pub fn node(node: &mut Message) -> Node {
    let (state, status_address) = node.partial_message(5, "Status", |status| {
        use NodeState::*;
        let state = status.enumeration(1, &[Unknown, Down, Ready, Disconnected]);
        (state, status.string(3))
    });
    // Read the advertised address, because the `Status` of a manager often has only 0.0.0.0 or 127.0.0.1.
    let advertised = node.partial_message(6, "ManagerStatus", |status| {
        status.string(2).parse::<SocketAddr>().ok()
    });
    let parsed = Node {
        id: node.string(1).into(),
        meta: meta(node),
        spec: node.message(3, "Spec", spec),
        description: node.optional(4, "Description", description),
        state,
        address: advertised.map_or(status_address, |address| address.ip().to_string()),
        manager_address: advertised.map(|address| address.to_string()).unwrap_or_default(),
        ..Node::default()
    };
    node.skip_rest();
    parsed
}

fn spec(spec: &mut Message) -> NodeSpec {
    use Availability::*;
    let (name, labels) = annotations(spec);
    // Skip the membership field, because every node is accepted.
    spec.skip(&[3]);
    NodeSpec {
        name,
        labels,
        role: spec.enumeration(2, &[Role::Worker, Role::Manager]),
        availability: spec.enumeration(4, &[Active, Pause, Drain]),
    }
}

fn description(description: &mut Message) -> NodeDescription {
    let resources = description.message(3, "Resources", resources);
    let (engine_version, engine_labels) =
        description.partial_message(4, "Engine", |engine| (engine.string(1), engine.labels(2)));
    let parsed = NodeDescription {
        hostname: description.string(1),
        platform: description.optional(2, "Platform", platform),
        nano_cpus: resources.nano_cpus,
        memory: resources.memory,
        generic: resources.generic,
        engine_version,
        engine_labels,
        ..NodeDescription::default()
    };
    description.skip_rest();
    parsed
}
