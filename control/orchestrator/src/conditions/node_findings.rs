//! Turns the findings that nodes report into findings of the swarm. Each keeps its id, so one silence applies
//! to it on every node.
//!
//! All of them are warnings here, as for a node that is down: the other nodes still work.

use skep_model::api::advice::Advice;
use skep_model::api::finding::{Finding, FindingId};
use skep_model::*;

use super::silences::is_silenced;
use crate::state::{ClusterState, node_name, serving};

const MAX_ID_LENGTH: usize = 32;

/// A node is not trusted with its ids, because they become labels of metrics. It also must not claim that it
/// is down, or that evidence is missing.
fn id_of(finding: &NodeFinding) -> FindingId {
    let id = finding.id.as_str();
    let is_valid = (1..=MAX_ID_LENGTH).contains(&id.len())
        && id
            .chars()
            .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
    match FindingId::from(id) {
        FindingId::NodeDown | FindingId::Unknown => FindingId::Node,
        id if is_valid => id,
        _ => FindingId::Node,
    }
}

/// The id and the text of each finding that concerns the node itself.
fn about_node(node: &Node) -> Vec<(FindingId, &str)> {
    let own = node.findings.iter().filter(|finding| finding.service.is_empty());
    let mut all = Vec::from_iter(own.map(|finding| (id_of(finding), finding.text.as_str())));
    if all.is_empty() && !node.message.is_empty() {
        all.push((FindingId::Node, &node.message));
    }
    all
}

/// Whether the node reports a finding with this id about itself.
pub fn is_reported_by(node: &Node, id: &FindingId) -> bool {
    about_node(node).iter().any(|(other, _)| other == id)
}

/// Whether a finding that the node reports about itself is silenced.
pub fn has_silenced(state: &ClusterState, node: &Node, now: Timestamp) -> bool {
    let mut ids = about_node(node).into_iter().map(|(id, _)| id);
    ids.any(|id| is_silenced(state, &id, &node.id, now))
}

pub fn of_node(node: &Node) -> Vec<Finding> {
    let name = node_name(node);
    let finding = |(id, text)| Finding::warning(id, format!("node {name} reports: {text}"), ask_node(name));
    about_node(node).into_iter().map(finding).collect()
}

/// Returns one finding for each id. Only the nodes that run a task of the service are heard.
pub fn of_service(state: &ClusterState, service: &Service) -> Vec<Finding> {
    let name = &service.spec.name;
    let mut all: Vec<Finding> = Vec::new();
    for node in serving(state, &service.id).filter_map(|task| state.nodes.get(&task.node_id)) {
        for finding in node.findings.iter().filter(|finding| finding.service == *name) {
            let id = id_of(finding);
            if all.iter().all(|other| other.id != id) {
                let host = node_name(node);
                let text = format!("{} (on node {host})", finding.text);
                all.push(Finding::warning(id, text, ask_node(host)));
            }
        }
    }
    all
}

fn ask_node(name: &str) -> Advice {
    Advice::new(format!("get the cause and its fix on {name}"), "sudo skep doctor")
}
